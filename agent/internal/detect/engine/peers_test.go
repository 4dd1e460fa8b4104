package engine

import (
	"testing"

	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestListingAloneBlocksAfterWaitForPeers(t *testing.T) {
	const client = "198.51.100.7"
	x := newFixture(t)
	x.step(PeersAlive(true))
	if out := x.step(DNSResult{&dnslist.Finding{Source: addr(client), TotalPoints: 100}}); !out.AwaitsPeers {
		t.Fatalf("effects of a listing: %+v, want a wait for peers", out)
	}
	x.now = x.now.Add(replyTimeout)
	x.step(PeerScore{Client: addr(client)})
	x.wantBlocked(client, true)
}

func TestPeerScoreBlocksOffenderInSharedIPv6Network(t *testing.T) {
	const prefixAddr, sender, offender = "2001:db8:2::", "2001:db8:2::25", "2001:db8:2::bad"
	x := newFixture(t)
	x.step(Event{&maillog.Event{Kind: maillog.Delivered, Source: addr(sender), Time: x.now, Count: 1}})
	x.step(Event{&maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(offender), Time: x.now, Count: 9}})
	x.wantBlocked(offender, false)
	x.step(PeerScore{Client: addr(prefixAddr), Points: 50})
	x.wantBlocked(offender, true)
	if out := x.step(PeerScore{Client: addr(prefixAddr), Points: 75}); len(out.Decisions) > 0 {
		t.Errorf("a further score led to %+v, want no decision", out.Decisions)
	}
	x.wantBlocked(prefixAddr, false)
	x.wantBlocked(sender, false)
}
