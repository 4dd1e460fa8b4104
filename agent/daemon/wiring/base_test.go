package wiring

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// A node on a proxy reads no logs, so it cannot see by which DNSBLs the mail servers reject.
func TestNodeWithoutLogsEnforcesItsConfiguredDNSBLs(t *testing.T) {
	const configured, other = "bl.example.net", "other.example.net"
	client := netip.MustParsePrefix("198.51.100.7/32")
	list, err := dnsbl.ParseSite(configured)
	must(t, err)

	for _, zone := range []string{configured, other} {
		b := newBase(t, "proxy", func(cfg *config.Config) {
			cfg.Logs = config.Logs{None: true}
			cfg.DNS.Lists = []dnsbl.List{list}
			cfg.DNS.DetectLists = false
		})
		now := time.Now()
		_, err := b.Table.Apply(block.Entry{
			Prefix: client,
			Kind:   block.Block,
			Cause:  block.DNSBL,
			Scope:  block.ScopeMX,
			Until:  now.Add(72 * time.Hour),
			List:   dnsbl.ListNumber(zone),
		}, now)
		must(t, err)

		if got, want := b.Table.Decide(client, now).Drop, zone == configured; got != want {
			t.Errorf("a block for %s is enforced: %t, want %t", zone, got, want)
		}
	}
}
