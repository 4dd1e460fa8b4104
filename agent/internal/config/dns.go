package config

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
)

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
	Resolvers []string `yaml:"resolvers"`
	Lists     []any    `yaml:"lists"`
	Publish   *struct {
		Listen  string   `yaml:"listen"`
		Zone    string   `yaml:"zone"`
		Known   string   `yaml:"known"`
		Clients []string `yaml:"clients"`
	} `yaml:"publish"`
	Own     []string `yaml:"own"`
	OwnHook string   `yaml:"own_hook"`

	BeforeAccept any `yaml:"before_accept"`
}

// These constants limit the lengths of the lists in the dns section.
const (
	maxResolvers  = 8
	maxDNSBLs     = 32
	maxDNSBLCodes = 256
)

func (c *checker) checkDNS(f *rawDNS) {
	if f == nil {
		return
	}
	d := &c.cfg.DNS
	if len(f.Resolvers) > maxResolvers {
		c.errorf("$.dns.resolvers", "list only two or three resolvers", "too many resolvers: %d (maximum %d)", len(f.Resolvers), maxResolvers)
		return
	}
	for i, s := range f.Resolvers {
		at := fmt.Sprintf("$.dns.resolvers[%d]", i)
		r, err := netip.ParseAddrPort(s)
		if a, aerr := netip.ParseAddr(s); aerr == nil {
			r = netip.AddrPortFrom(a, 53)
			err = nil
		}
		switch {
		case err != nil || r.Port() == 0 || r.Addr().IsUnspecified() || r.Addr().IsMulticast():
			c.errorf(at, "use an IP address with an optional port, such as 127.0.0.1 or [::1]:5353", "invalid resolver address %.80q", s)
		case slices.Contains(d.Resolvers, r):
			c.errorf(at, duplicateHint, "duplicate resolver %s", r)
		default:
			d.Resolvers = append(d.Resolvers, r)
		}
	}
	if len(f.Lists) > maxDNSBLs {
		c.errorf("$.dns.lists", "keep only a few reliable DNSBLs", "too many DNSBLs: %d (maximum %d)", len(f.Lists), maxDNSBLs)
		return
	}
	d.DetectLists = f.Lists == nil
	for i, item := range f.Lists {
		at := fmt.Sprintf("$.dns.lists[%d]", i)
		var l dnsbl.List
		ok := false
		switch v := item.(type) {
		case string:
			l, ok = c.parseDNSBLString(at, v)
		case map[string]any:
			l, ok = c.parseDNSBLMapping(at, v)
		default:
			c.errorf(at, dnsblHint, "expected a string or a mapping")
		}
		if !ok {
			continue
		}
		if other := slices.IndexFunc(d.Lists, func(o dnsbl.List) bool { return o.Zone == l.Zone }); other >= 0 {
			c.errorf(at, "put all of its return codes in one entry", "duplicate DNSBL %s", l.Name)
			continue
		}
		d.Lists = append(d.Lists, l)
	}
	for _, l := range d.Lists {
		if l.Zone == "zen.spamhaus.org" || l.Zone == "zen.dq.spamhaus.net" {
			for i, o := range d.Lists {
				part, _, _ := strings.Cut(o.Zone, ".")
				if o.Zone != l.Zone && strings.Contains(o.Zone, "spamhaus.") && slices.Contains([]string{"zen", "sbl", "xbl", "pbl", "css", "sbl-xbl"}, part) {
					c.errorf(fmt.Sprintf("$.dns.lists[%d]", i), "remove this entry", "%s is included in %s, so a listed client would be scored twice", o.Name, l.Name)
				}
			}
			break
		}
	}
	c.checkBeforeAccept(f.BeforeAccept)
	c.checkPublish(f)
	c.checkOwnAddresses(f)
}

// checkOwnAddresses validates dns.own and dns.own_hook.
func (c *checker) checkOwnAddresses(f *rawDNS) {
	d := &c.cfg.DNS
	for i, s := range f.Own {
		at := fmt.Sprintf("$.dns.own[%d]", i)
		p, err := block.ParsePrefix(s)
		switch a := p.Addr(); {
		case err != nil:
			c.errorf(at, "use one of your own IP addresses or CIDR ranges, such as 198.51.100.25", "%v", err)
		case !a.IsGlobalUnicast() || a.IsPrivate() && !c.cfg.Block.IncludePrivate:
			c.errorf(at, "use the public IP addresses from which you send mail", "%s is not a public IP address, so no DNSBL can list it", p)
		case slices.ContainsFunc(d.OwnPrefixes, p.Overlaps):
			c.errorf(at, "remove one of the two entries", "%s overlaps an earlier entry", p)
		default:
			d.OwnPrefixes = append(d.OwnPrefixes, p)
		}
		if len(d.OwnPrefixes) > MaxOwnAddresses { // reported below
			break
		}
	}
	if _, err := OwnAddresses(d.OwnPrefixes); err != nil {
		c.errorf("$.dns.own", "list only the networks from which you send mail", "%v", err)
	}
	if len(f.Own) > 0 && len(f.Lists) == 0 {
		c.errorf("$.dns.own", "add DNSBLs to dns.lists", "no DNSBL to query: dns.lists is empty")
	}
	if h := f.OwnHook; h != "" {
		switch {
		case !filepath.IsAbs(h):
			c.errorf("$.dns.own_hook", hookPathHint, "%.100q is not an absolute path", h)
		case len(f.Own) == 0:
			c.errorf("$.dns.own_hook", "add your own IP addresses to dns.own", "the hook would never run: dns.own is empty")
		}
		c.cfg.Hooks.Listing = h
	}
}

// maxPublishClients limits the number of prefixes in dns.publish.clients, because every query is compared with them.
const maxPublishClients = 256

// checkPublish validates dns.publish. The zone reveals which sources are blocked, so the permitted clients must be
// listed unless the listen address is loopback.
func (c *checker) checkPublish(f *rawDNS) {
	if f.Publish == nil {
		return
	}
	const at = "$.dns.publish"
	p := &Publish{
		Listen:           netip.MustParseAddrPort("127.0.0.1:5353"),
		Zone:             normalizeZone(f.Publish.Zone),
		KnownSendersZone: normalizeZone(f.Publish.Known),
	}
	if s := f.Publish.Listen; s != "" {
		if l := c.parseListenAddr(at+".listen", s, "127.0.0.1:5353"); l.IsValid() {
			p.Listen = l
		}
	}
	if err := CheckZoneName(p.Zone); err != nil && (p.Zone != "" || p.KnownSendersZone == "") {
		c.errorf(at, "set zone to a subdomain of one of your domains, such as bl.example.org", "zone: %v", err)
	}
	if err := CheckZoneName(p.KnownSendersZone); err != nil && p.KnownSendersZone != "" {
		c.errorf(at+".known", "use a subdomain of one of your domains, such as known.example.org", "%v", err)
	}
	if isSubdomain := func(a, b string) bool { return strings.HasSuffix("."+a, "."+b) }; p.Zone != "" && p.KnownSendersZone != "" && (isSubdomain(p.Zone, p.KnownSendersZone) || isSubdomain(p.KnownSendersZone, p.Zone)) {
		c.errorf(at+".known", "use separate zones, such as bl.example.org and known.example.org", "the zones %s and %s overlap", p.KnownSendersZone, p.Zone)
	}
	if len(f.Publish.Clients) > maxPublishClients {
		c.errorf(at+".clients", "use CIDR ranges instead of single IP addresses", "too many entries: %d (maximum %d)", len(f.Publish.Clients), maxPublishClients)
		return
	}
	for i, s := range f.Publish.Clients {
		n, err := block.ParsePrefix(s)
		if err != nil {
			c.errorf(fmt.Sprintf("%s.clients[%d]", at, i), "use an IP address or a CIDR range such as 192.0.2.0/24", "%v", err)
			continue
		}
		min := 8
		if n.Addr().Is6() {
			min = 32
		}
		if n.Bits() < min {
			c.errorf(fmt.Sprintf("%s.clients[%d]", at, i), "list only your own networks, because queries reveal which clients you block", "%s is wider than /%d", n, min)
			continue
		}
		p.Clients = append(p.Clients, n)
	}
	if !p.Listen.Addr().IsLoopback() && len(p.Clients) == 0 {
		c.errorf(at, "set clients to the networks that may query the zone, such as [192.0.2.0/24], or listen on 127.0.0.1", "clients is required because %s is not a loopback address", p.Listen)
	}
	for i, l := range c.cfg.DNS.Lists {
		if l.Zone == p.Zone || l.Zone == p.KnownSendersZone {
			c.errorf(fmt.Sprintf("$.dns.lists[%d]", i), "remove this entry; otherwise every block would confirm itself", "%s is the zone that dns.publish serves", l.Name)
		}
	}
	c.cfg.DNS.Publish = p
}

func normalizeZone(s string) string { return strings.ToLower(strings.TrimSuffix(s, ".")) }

const dnsblHint = `use an entry such as {zone: zen.spamhaus.org}, {zone: bl.example.net, codes: {"127.0.0.2": 60}} or "bl.example.net=127.0.0.[2..11]*2"`

// parseDNSBLString parses a dns.lists item that is a string: either an entry in postscreen_dnsbl_sites syntax or the
// zone name of a preset.
func (c *checker) parseDNSBLString(at, s string) (dnsbl.List, bool) {
	l, err := dnsbl.ParseSite(s)
	switch {
	case err != nil:
		c.errorf(at, dnsblHint, "%v", err)
		return l, false
	case l.NeedsKey():
		c.errorf(at, "write {zone: "+l.Zone+", key_file: /etc/mxshield/dqs.key}", "%s requires key_file", l.Name)
		return l, false
	}
	return l, true
}

// dnsblKeys holds the keys of a dns.lists item.
var dnsblKeys = []string{"zone", "codes", "key_file", "rate", "daily"}

func (c *checker) parseDNSBLMapping(at string, m map[string]any) (l dnsbl.List, ok bool) {
	errsBefore := len(c.errs)
	for _, k := range slices.Sorted(maps.Keys(m)) {
		if !slices.Contains(dnsblKeys, k) {
			c.errorf(at, "use one of these keys: "+strings.Join(dnsblKeys, ", "), "unknown key %.40q", k)
		}
	}
	zone, _ := m["zone"].(string)
	if zone == "" {
		c.errorf(at, dnsblHint, "zone is missing")
		return l, false
	}
	l, err := dnsbl.NewList(zone)
	if err != nil {
		c.errorf(at+".zone", dnsblHint, "%v", err)
		return l, false
	}
	if v, has := m["codes"]; has {
		l.Codes = c.parseDNSBLCodes(at, v)
	} else if len(l.Codes) == 0 && l.DefunctReason() == "" {
		c.errorf(at, "assign points to its return codes, as in codes: {\"127.0.0.2\": 60}, or use a preset: "+strings.Join(dnsbl.Presets(), ", "), "codes is required because %s is not a preset", l.Name)
	}
	if v, has := m["key_file"]; has {
		path, isText := v.(string)
		if !isText || !filepath.IsAbs(path) {
			c.errorf(at+".key_file", absolutePathHint, "not an absolute path")
		}
		l.KeyFile = path
	}
	if l.NeedsKey() && l.KeyFile == "" {
		c.errorf(at, "add key_file: /etc/mxshield/dqs.key", "%s requires key_file", l.Name)
	}
	limit := func(key string, upper float64) float64 {
		v, has := m[key]
		if !has {
			return 0
		}
		n, isNumber := asNumber(v)
		if !isNumber || !(n >= 1) || n > upper {
			c.errorf(at+"."+key, fmt.Sprintf("use a number from 1 to %.0f", upper), "%s is out of range", describeValue(v))
			return 0
		}
		return n
	}
	if n := limit("rate", 10_000); n > 0 {
		l.Rate = n
	}
	if n := limit("daily", 1e9); n > 0 {
		l.DailyBudget = int(n)
	}
	return l, len(c.errs) == errsBefore
}

func (c *checker) parseDNSBLCodes(at string, v any) (list []dnsbl.Code) {
	at += ".codes"
	m, ok := v.(map[string]any)
	if !ok || len(m) == 0 || len(m) > maxDNSBLCodes {
		c.errorf(at, `write codes: {"127.0.0.2": 60, "127.0.0.[4..7]": 30}`, "expected a mapping of 1 to %d return code patterns to points", maxDNSBLCodes)
		return nil
	}
	for _, k := range slices.Sorted(maps.Keys(m)) {
		p, err := dnsbl.ParsePattern(k)
		if err != nil {
			c.errorf(at, "use a return code such as 127.0.0.2, or a pattern such as 127.0.0.[4..7]", "%v", err)
			continue
		}
		n, isNumber := asNumber(m[k])
		if !isNumber || math.IsNaN(n) || math.Abs(n) > dnsbl.MaxPoints {
			c.errorf(at, fmt.Sprintf("use points from -%d to %d; negative points are for DNSWLs, and a client is blocked at block.threshold", dnsbl.MaxPoints, dnsbl.MaxPoints), "%.40q: %s is out of range", k, describeValue(m[k]))
			continue
		}
		list = append(list, dnsbl.Code{Pattern: p, Points: n})
	}
	return list
}

func asNumber(v any) (float64, bool) {
	switch n := v.(type) {
	case int:
		return float64(n), true
	case int64:
		return float64(n), true
	case uint64:
		return float64(n), true
	case float64:
		return n, true
	}
	return 0, false
}
