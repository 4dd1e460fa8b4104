package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
)

// This file validates dns.publish.

// maxPublishClients limits the number of prefixes in dns.publish.clients, because every query is compared with them.
const maxPublishClients = 256

// checkPublish validates dns.publish. The zone reveals which sources are blocked, so the permitted clients must be
// listed unless the listen address is loopback.
func (c *checker) checkPublish(raw *rawPublish) {
	if raw == nil {
		return
	}

	const at = "dns.publish"
	const defaultListen = "127.0.0.1:5353"
	publish := &Publish{
		Listen:           c.parseListenAddr(at+".listen", cmp.Or(raw.Listen, defaultListen), defaultListen),
		Zone:             normalizeZone(raw.Zone),
		KnownSendersZone: normalizeZone(raw.Known),
	}
	c.checkPublishedZones(at, publish.Zone, publish.KnownSendersZone)

	clients := raw.Clients
	if len(clients) > maxPublishClients {
		c.errorf(at+".clients", "use CIDR ranges instead of single IP addresses",
			"too many entries: %d (maximum %d)", len(clients), maxPublishClients)
		return
	}
	publish.Clients = c.parsePublishClients(clients)
	isReachableByOthers := publish.Listen.IsValid() && !publish.Listen.Addr().IsLoopback()
	if isReachableByOthers && len(publish.Clients) == 0 {
		c.errorf(at,
			"set clients to the networks that may query the zone, such as [192.0.2.0/24], or listen on 127.0.0.1",
			"clients is required because %s is not a loopback address", publish.Listen)
	}

	for i, list := range c.cfg.DNS.Lists {
		if list.Zone == publish.Zone || list.Zone == publish.KnownSendersZone {
			c.errorf(fmt.Sprintf("dns.lists[%d]", i), "remove this entry; otherwise every block would confirm itself",
				"%s is the zone that dns.publish serves", list.Name)
		}
	}
	c.cfg.DNS.Publish = publish
}

// checkPublishedZones validates the zones of blocked clients and of known senders. At least one is required.
func (c *checker) checkPublishedZones(at, blocked, known string) {
	onlyKnown := blocked == "" && known != ""
	if err := CheckZoneName(blocked); err != nil && !onlyKnown {
		c.errorf(at, "set zone to a subdomain of one of your domains, such as bl.example.org", "zone: %v", err)
	}
	if known == "" {
		return
	}

	if err := CheckZoneName(known); err != nil {
		c.errorf(at+".known", "use a subdomain of one of your domains, such as known.example.org", "%v", err)
	}
	overlap := strings.HasSuffix("."+blocked, "."+known) || strings.HasSuffix("."+known, "."+blocked)
	if blocked != "" && overlap {
		c.errorf(at+".known", "use separate zones, such as bl.example.org and known.example.org",
			"the zones %s and %s overlap", known, blocked)
	}
}

func (c *checker) parsePublishClients(clients []string) (prefixes []netip.Prefix) {
	for i, text := range clients {
		at := fmt.Sprintf("dns.publish.clients[%d]", i)
		prefix, err := block.ParsePrefix(text)
		minBits := 8
		if prefix.Addr().Is6() {
			minBits = 32
		}

		switch {
		case err != nil:
			c.errorf(at, "use an IP address or a CIDR range such as 192.0.2.0/24", "%v", err)
		case prefix.Bits() < minBits:
			c.errorf(at, "list only your own networks, because queries reveal which clients you block",
				"%s is wider than /%d", prefix, minBits)
		default:
			prefixes = append(prefixes, prefix)
		}
	}
	return prefixes
}
