package config

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file validates dns.publish, with which the agent serves its blocklist as a DNSBL, so that other mail servers can
// query it. A second zone can list the known senders: the clients that regularly deliver legitimate mail here.
//
//	publish:
//	  listen: "192.0.2.25:5353"
//	  zone: bl.example.org
//	  known: known.example.org
//	  clients: [192.0.2.0/24]

// maxPublishClients limits the number of prefixes in dns.publish.clients, because every query is compared with them.
const maxPublishClients = 256

// checkPublish validates dns.publish, which is nil if the file has none. It must run after checkDNSBLs.
func (c *checker) checkPublish(raw *rawPublish) {
	if raw == nil {
		return
	}

	const defaultListen = "127.0.0.1:5353"
	publish := &Publish{
		Listen:           c.parseListenAddr("dns.publish.listen", cmp.Or(raw.Listen, defaultListen), defaultListen),
		Zone:             resolve.NormalizeName(raw.Zone),
		KnownSendersZone: resolve.NormalizeName(raw.Known),
	}
	c.checkPublishedZones(publish.Zone, publish.KnownSendersZone)

	// The zone reveals which clients are blocked, so the hosts that may query it must be listed.
	if len(raw.Clients) > maxPublishClients {
		c.errorf("dns.publish.clients", "use CIDR ranges instead of single IP addresses",
			"too many entries: %d (maximum %d)", len(raw.Clients), maxPublishClients)
		return
	}
	publish.Clients = c.parsePublishClients(raw.Clients)
	isReachableByOthers := publish.Listen.IsValid() && !publish.Listen.Addr().IsLoopback()
	if isReachableByOthers && len(publish.Clients) == 0 {
		c.errorf("dns.publish",
			"set clients to the networks that may query the zone, such as [192.0.2.0/24], or listen on 127.0.0.1",
			"clients is required because %s is not a loopback address", publish.Listen)
	}

	// The agent must not query its own zones.
	for i, list := range c.cfg.DNS.Lists {
		if list.Zone == publish.Zone || list.Zone == publish.KnownSendersZone {
			c.errorf(fmt.Sprintf("dns.lists[%d]", i), "remove this entry; otherwise every block would confirm itself",
				"%s is the zone that dns.publish serves", list.Name)
		}
	}
	c.cfg.DNS.Publish = publish
}

// checkPublishedZones validates the zones of blocked clients and of known senders. At least one is required.
func (c *checker) checkPublishedZones(blockedZone, knownZone string) {
	isOptionalAndUnset := blockedZone == "" && knownZone != ""
	if err := CheckZoneName(blockedZone); err != nil && !isOptionalAndUnset {
		c.errorf("dns.publish", "set zone to a subdomain of one of your domains, such as bl.example.org",
			"zone: %v", err)
	}
	if knownZone == "" {
		return
	}

	if err := CheckZoneName(knownZone); err != nil {
		c.errorf("dns.publish.known", "use a subdomain of one of your domains, such as known.example.org", "%v", err)
	}

	// Neither zone may be within the other.
	if resolve.InDomain(blockedZone, knownZone) || resolve.InDomain(knownZone, blockedZone) {
		c.errorf("dns.publish.known", "use separate zones, such as bl.example.org and known.example.org",
			"the zones %s and %s overlap", knownZone, blockedZone)
	}
}

// parsePublishClients returns the valid networks in dns.publish.clients, and records an error for each other entry.
func (c *checker) parsePublishClients(clients []string) (prefixes []netip.Prefix) {
	for i, text := range clients {
		at := fmt.Sprintf("dns.publish.clients[%d]", i)
		prefix, err := block.ParsePrefix(text)
		minBits := 8 // a wider network is unlikely to belong to one organization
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
