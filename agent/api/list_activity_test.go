package api_test

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// A new node in a dry run has no history of its own, so its review depends on that of its peers.
func TestListMarksBlockedClientThatOnlyPeerKnows(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	partner := netip.MustParseAddr("198.18.1.1")
	agent.History.Senders.MergeFromPeer([]netip.Addr{partner}, time.Now())

	// Both the partner and an unknown client are blocked for unknown recipients.
	for i := range 20 { // the repeats of a known client would not count
		line := agenttest.UnknownRecipient(partner.String())
		agent.ProcessSMTPD(strings.ReplaceAll(line, "<x@", fmt.Sprintf("<x%d@", i)))
	}
	agent.ProcessDictionaryAttack("198.18.2.1", 60)

	entries := agent.Server.List(block.Query{Limit: 10}).Entries
	if len(entries) != 2 {
		t.Fatalf("got %d blocks, want 2", len(entries))
	}
	for _, e := range entries {
		isMarked := e.Activity != nil && e.Activity.KnownToPeers
		if want := e.Prefix.Addr() == partner; isMarked != want {
			t.Errorf("%s is marked as known to peers: %t, want %t", e.Prefix, isMarked, want)
		}
	}

	if n := agent.Server.Status().Accepted; n != 1 {
		t.Errorf("status counts %d blocks to review, want 1", n)
	}
}

func TestListSumsActivityOfBlockedNetwork(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t)
	now := time.Now()
	var log agenttest.MailLog
	for _, client := range []string{"198.18.1.1", "198.18.1.2", "198.18.1.3", "198.18.3.1", "2001:db8:1:2::5"} {
		log.Login(now, "anna@example.org", client)
	}
	agent.ProcessLog(&log)

	for _, network := range []string{"198.18.1.0/24", "198.18.2.0/24", "2001:db8:1::/48"} {
		blockAll(t, agent, block.Manual, network)
	}
	unblocked := []netip.Prefix{netip.MustParsePrefix("198.18.1.3/32")}
	if _, err := agent.Server.Unblock("root", unblocked, time.Hour, ""); err != nil {
		t.Fatal(err)
	}

	got := map[string]uint32{}
	for _, e := range agent.Server.List(block.Query{Limit: 10}).Entries {
		if e.Kind == block.Block {
			got[e.Prefix.String()] = cmp.Or(e.Activity, &control.Activity{}).Logins
		}
	}
	want := map[string]uint32{
		"198.18.1.0/24":   2, // the login of the unblocked address does not count
		"198.18.2.0/24":   0,
		"2001:db8:1::/48": 1,
	}
	wantEqual(t, "logins by blocked network", got, want)
}
