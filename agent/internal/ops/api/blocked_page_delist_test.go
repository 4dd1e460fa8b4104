package api_test

import (
	"net/http"
	"net/netip"
	"path"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
)

func ownBlock(t *testing.T, agent *agenttest.Agent, token string) control.OwnBlock {
	t.Helper()
	info, err := agent.Server.OwnBlock(token)
	if err != nil {
		t.Fatalf("OwnBlock: %v", err)
	}
	return info
}

// endOwnBlock presses the button on the page to which the reject message for addr links.
func endOwnBlock(t *testing.T, agent *agenttest.Agent, addr string) control.OwnBlock {
	t.Helper()
	info, err := agent.Server.EndOwnBlock(linkTo(agent, addr))
	if err != nil {
		t.Fatalf("EndOwnBlock for %s: %v", addr, err)
	}
	return info
}

// A link that is forged, expired or from another site is rejected.
func TestBlockedSenderPageRejectsInvalidLinks(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	other := newPageAgent(t)
	source := netip.MustParseAddr("198.18.0.1")
	now := time.Now()
	link := func(of *agenttest.Agent, until time.Time) string {
		return path.Base(of.BlockedSenderPage.Link(source, until))
	}
	forged := responder.MakeToken(nil, responder.Token{Source: netip.PrefixFrom(source, 32), Until: now.Add(time.Hour)})

	for name, tt := range map[string]struct {
		token string
		valid bool
	}{
		"valid":                   {link(agent, now.Add(time.Hour)), true},
		"block expired yesterday": {link(agent, now.Add(-responder.Day)), true},
		"no expiry":               {link(agent, time.Time{}), true},
		"old":                     {link(agent, now.Add(-responder.LinkGracePeriod-time.Minute)), false},
		"of another site":         {link(other, now.Add(time.Hour)), false},
		"of a known key":          {forged, false},
		"none":                    {"", false},
	} {
		info, err := agent.Server.OwnBlock(tt.token)

		if !tt.valid {
			wantEqual(t, name+": status", apiError(t, name, err).Status, http.StatusNotFound)
		} else if err != nil {
			t.Errorf("%s: OwnBlock = %v, want no error", name, err)
		}
		if info.Blocked {
			t.Errorf("%s: OwnBlock = %+v, want no block", name, info)
		}
	}
}

func TestSelfDelistingCannotRemoveManualOrLoginBlock(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)

	for _, tt := range []struct {
		source string
		cause  block.Cause
		want   control.DelistDenial
	}{
		{"198.18.0.1", block.Manual, control.StaysByHand},
		{"198.18.0.2", block.AuthBrute, control.StaysLogins},
		{"2001:db8::7", block.Manual, control.StaysByHand},
	} {
		blockAll(t, agent, tt.cause, tt.source)
		if got := endOwnBlock(t, agent, tt.source); !got.Blocked || got.Stays != tt.want {
			t.Errorf("EndOwnBlock for %s = %+v, want a block that stays because of %q", tt.source, got, tt.want)
		}
	}
}

// The page must not claim that mail is rejected while nothing is dropped. If a whole network is blocked, the page must
// name it, because the visitor's own server may have done nothing wrong.
func TestBlockedSenderPageShowsBlockedNetworkAndDisabledFiltering(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	blockAll(t, agent, block.Dictionary, "198.18.0.1", "198.18.1.0/24")
	wantPage := func(when, source string, want control.OwnBlock) {
		t.Helper()
		info := ownBlock(t, agent, linkTo(agent, source))
		got := control.OwnBlock{Blocked: info.Blocked, Passes: info.Passes, Network: info.Network}
		wantEqual(t, when+": OwnBlock for "+source, got, want)
	}

	network := netip.MustParsePrefix("198.18.1.0/24")
	wantPage("filtering on", "198.18.0.1", control.OwnBlock{Blocked: true})
	wantPage("filtering on", "198.18.1.1", control.OwnBlock{Blocked: true, Network: network})

	agent.Attachment.SwitchOff("root", "")
	wantPage("filtering off", "198.18.0.1", control.OwnBlock{Blocked: true, Passes: true})

	agent.Attachment.ClearOffMarker()
	agent.Commit(t)
	agent = agent.Restart(t, agenttest.Config(func(c *config.Config) { c.DryRun = true }))
	wantPage("dry run", "198.18.0.1", control.OwnBlock{Blocked: true, Passes: true})
}

func TestSelfDelistingCannotRemoveBlockThatContainsManualBlock(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	blockAll(t, agent, block.Dictionary, "2001:db8:1:2::/64")
	blockAll(t, agent, block.Manual, "2001:db8:1:2::7")

	if got := endOwnBlock(t, agent, "2001:db8:1:2::8").Stays; got != control.StaysByHand {
		t.Errorf("EndOwnBlock: Stays = %q, want %q", got, control.StaysByHand)
	}
}

// The button unblocks the /64 of a known sender, unless that would remove a block that another address has caused.
func TestSelfDelistingOfIPv6Sender(t *testing.T) {
	t.Parallel()
	const network, sender, neighbor = "2001:db8:1:2::/64", "2001:db8:1:2::25", "2001:db8:1:2::66"

	for name, tt := range map[string]struct {
		blocks                     map[string]block.Cause
		dropsSender, dropsNeighbor bool
	}{
		"dictionary attack": {map[string]block.Cause{network: block.Dictionary}, false, false},
		"DNSBL":             {map[string]block.Cause{network: block.DNSBL}, false, true},
		"brute force":       {map[string]block.Cause{network: block.Dictionary, neighbor: block.AuthBrute}, true, true},
	} {
		agent := newPageAgent(t)
		agent.History.Senders.MergeFromPeer([]netip.Addr{netip.MustParseAddr(sender)}, time.Now())
		for p, cause := range tt.blocks {
			blockAll(t, agent, cause, p)
		}

		info := endOwnBlock(t, agent, sender)

		wantEqual(t, name+": Blocked", info.Blocked, tt.dropsSender)
		wantDropped(t, name, agent, tt.dropsSender, sender)
		wantDropped(t, name, agent, tt.dropsNeighbor, neighbor)
	}
}

func TestSelfDelistingEndsScoredBlockAndListingButNoFeed(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	now := time.Now()
	sender := netip.MustParsePrefix("198.18.0.1/32")
	agent.History.Senders.MergeFromPeer([]netip.Addr{sender.Addr()}, now)

	feed := block.FeedList{Name: "own"}
	if err := feed.List.Add(sender); err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Table.SetFeed(feed, now); err != nil {
		t.Fatal(err)
	}
	agent.Table.SetRejectingLists([]uint16{3}, now)
	for cause, list := range map[block.Cause]uint16{block.Dictionary: 0, block.DNSBL: 3} {
		e := blockEntry(t, sender.String(), cause)
		e.List = list
		applyEntry(t, agent, e)
	}

	got := endOwnBlock(t, agent, sender.Addr().String())
	if got.Cause != block.Feed || got.Stays != control.StaysByHand {
		t.Errorf("EndOwnBlock = %+v, want a feed's block that only an operator can end", got)
	}
}
