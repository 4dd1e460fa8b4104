package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// This file validates the dns section. The keys lists, before_accept and publish have files of their own.
//
//	dns:
//	  resolvers: [127.0.0.1]
//	  lists: [zen.spamhaus.org]
//	  own: [198.51.100.25]  # warn if a DNSBL lists this address

// DNS holds the settings for resolvers, DNSBLs and the published zones.
type DNS struct {
	Resolvers   []netip.AddrPort // if empty, the resolvers in /etc/resolv.conf are used
	Lists       []dnsbl.List     // DNSBLs to query, without their access keys; see dnsbl.List.LoadKey
	DetectLists bool             // whether to detect the MTA's DNSBLs because dns.lists is unset
	Publish     *Publish         // nil if no zone is published
	OwnPrefixes []netip.Prefix   // the operator's own addresses, which are monitored for listings

	BeforeAccept       bool    // delay the first SYN of a new source while the DNSBLs are queried
	BeforeAcceptPoints float64 // DNSBL score that blocks a new source; 0 means block.threshold
}

// Publish holds the settings for serving the blocklist as a DNSBL zone.
type Publish struct {
	Listen           netip.AddrPort
	Zone             string         // zone of blocked sources; not served if empty
	KnownSendersZone string         // zone of known senders; not served if empty
	Clients          []netip.Prefix // networks that may query the zones, in addition to this host
}

// rawDNS mirrors the dns section of the YAML file.
type rawDNS struct {
	Resolvers []string    `yaml:"resolvers"`
	Lists     []any       `yaml:"lists"`
	Publish   *rawPublish `yaml:"publish"`
	Own       []string    `yaml:"own"`
	OwnHook   string      `yaml:"own_hook"`

	BeforeAccept any `yaml:"before_accept"`
}

type rawPublish struct {
	Listen  string   `yaml:"listen"`
	Zone    string   `yaml:"zone"`
	Known   string   `yaml:"known"`
	Clients []string `yaml:"clients"`
}

// These constants limit the lengths of the lists in the dns section.
const (
	maxResolvers  = 8
	maxDNSBLs     = 32
	maxDNSBLCodes = 256
)

// checkDNS validates the dns section, which is nil if the file has none. It must run after checkBlock and
// checkWeights.
func (c *checker) checkDNS(raw *rawDNS) {
	if raw == nil {
		return
	}

	if len(raw.Resolvers) > maxResolvers {
		c.errorf("dns.resolvers", "list only two or three resolvers",
			"too many resolvers: %d (maximum %d)", len(raw.Resolvers), maxResolvers)
		return
	}
	c.checkResolvers(raw.Resolvers)

	if len(raw.Lists) > maxDNSBLs {
		c.errorf("dns.lists", "keep only a few reliable DNSBLs",
			"too many DNSBLs: %d (maximum %d)", len(raw.Lists), maxDNSBLs)
		return
	}
	c.checkDNSBLs(raw.Lists)
	c.checkZENOverlap()

	// These keys refer to the lists.
	c.checkBeforeAccept(raw.BeforeAccept)
	c.checkPublish(raw.Publish)
	c.checkOwnAddresses(raw)
}

// checkResolvers validates dns.resolvers, whose items are IP addresses with an optional port.
func (c *checker) checkResolvers(resolvers []string) {
	const dnsPort = 53

	dns := &c.cfg.DNS
	for i, text := range resolvers {
		at := fmt.Sprintf("dns.resolvers[%d]", i)
		resolver, _ := netip.ParseAddrPort(text) // an invalid address has port 0
		if addr, err := netip.ParseAddr(text); err == nil {
			resolver = netip.AddrPortFrom(addr, dnsPort)
		}

		switch {
		case resolver.Port() == 0 || resolver.Addr().IsUnspecified() || resolver.Addr().IsMulticast():
			c.errorf(at, "use an IP address with an optional port, such as 127.0.0.1 or [::1]:5353",
				"invalid resolver address %.80q", text)
		case slices.Contains(dns.Resolvers, resolver):
			c.errorf(at, duplicateHint, "duplicate resolver %s", resolver)
		default:
			dns.Resolvers = append(dns.Resolvers, resolver)
		}
	}
}

// checkOwnAddresses validates dns.own, the operator's addresses that the agent looks up in the DNSBLs, and
// dns.own_hook, the program that it runs when one of them is listed or delisted.
func (c *checker) checkOwnAddresses(raw *rawDNS) {
	dns := &c.cfg.DNS
	for i, text := range raw.Own {
		at := fmt.Sprintf("dns.own[%d]", i)
		prefix, err := block.ParsePrefix(text)
		addr := prefix.Addr()
		isExemptAsPrivate := addr.IsPrivate() && !c.cfg.Block.IncludePrivate
		switch {
		case err != nil:
			c.errorf(at, "use one of your own IP addresses or CIDR ranges, such as 198.51.100.25", "%v", err)
		case !addr.IsGlobalUnicast() || isExemptAsPrivate:
			c.errorf(at, "use the public IP addresses from which you send mail",
				"%s is not a public IP address, so no DNSBL can list it", prefix)
		case slices.ContainsFunc(dns.OwnPrefixes, prefix.Overlaps):
			c.errorf(at, "remove one of the two entries", "%s overlaps an earlier entry", prefix)
		default:
			dns.OwnPrefixes = append(dns.OwnPrefixes, prefix)
		}

		// Once there are too many networks, the check after the loop fails anyway. Stop, because each further entry
		// would be compared with all earlier ones.
		if len(dns.OwnPrefixes) > MaxOwnAddresses {
			break
		}
	}

	if _, err := OwnAddresses(dns.OwnPrefixes); err != nil {
		c.errorf("dns.own", "list only the networks from which you send mail", "%v", err)
	}
	usesMTALists := dns.DetectLists && !c.cfg.RejectionRule().IsOff
	if len(raw.Own) > 0 && len(raw.Lists) == 0 && !usesMTALists {
		c.errorf("dns.own", "add DNSBLs to dns.lists", "no DNSBL to query: dns.lists is empty")
	}

	c.cfg.Hooks.Listing = c.checkHook("dns.own_hook", raw.OwnHook)
	if filepath.IsAbs(raw.OwnHook) && len(raw.Own) == 0 { // checkHook has already reported a relative path
		c.errorf("dns.own_hook", "add your own IP addresses to dns.own", "the hook would never run: dns.own is empty")
	}
}
