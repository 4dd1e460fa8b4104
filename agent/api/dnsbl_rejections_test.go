package api_test

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
)

// The agent has seen no log line, as after a restart.
func TestPageReportsRejectionFromUnblockedEntry(t *testing.T) {
	t.Parallel()
	client := netip.MustParsePrefix("198.18.0.1/32")
	for zone, publisher := range map[string]string{"zen.spamhaus.org": "Spamhaus", "private.example.net": ""} {
		agent := newPageAgent(t)
		now := time.Now()
		until := now.Add(time.Hour)
		for _, entry := range []block.Entry{
			{Kind: block.Block, Cause: block.DNSBL, Scope: block.ScopeMX, List: dnsbl.ListNumber(zone)},
			{Kind: block.Clear},
		} {
			entry.Prefix = client
			entry.Until = until
			if _, err := agent.Table.Apply(entry, now); err != nil {
				t.Fatal(err)
			}
		}

		info := ownBlock(t, agent, tokenOf(agent, until))
		wantEqual(t, zone+": Rejected", info.Rejected, true)
		wantEqual(t, zone+": publisher", info.RejectedBy.Name, publisher)
	}
}
