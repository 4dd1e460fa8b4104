package api_test

import (
	"errors"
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
	for name, x := range map[string]struct {
		token string
		ok    bool
	}{
		"valid":                   {link(agent, now.Add(time.Hour)), true},
		"block expired yesterday": {link(agent, now.Add(-responder.Day)), true},
		"no expiry":               {link(agent, time.Time{}), true},
		"old":                     {link(agent, now.Add(-responder.LinkGracePeriod-time.Minute)), false},
		"of another site":         {link(other, now.Add(time.Hour)), false},
		"of a known key":          {responder.MakeToken(nil, responder.Token{Source: netip.PrefixFrom(source, 32), Until: now.Add(time.Hour)}), false},
		"none":                    {"", false},
	} {
		o, err := agent.Server.OwnBlock(x.token)
		var no *control.Error
		if x.ok != (err == nil) || !x.ok && (!errors.As(err, &no) || no.Status != http.StatusNotFound) || o.Blocked {
			t.Errorf("%s: %+v, %v", name, o, err)
		}
	}
}

func TestSelfDelistingCannotRemoveManualOrLoginBlock(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	for source, x := range map[string]struct {
		cause block.Cause
		want  control.DelistDenial
	}{"198.18.0.1": {block.Manual, control.StaysByHand}, "198.18.0.2": {block.AuthBrute, control.StaysLogins}, "2001:db8::7": {block.Manual, control.StaysByHand}} {
		a := netip.MustParseAddr(source)
		e := block.Entry{
			Prefix: netip.PrefixFrom(a, a.BitLen()),
			Kind:   block.Block,
			Cause:  x.cause,
			Scope:  x.cause.Scope(),
			Until:  time.Now().Add(time.Hour),
		}
		if _, err := agent.Table.Apply(e, time.Now()); err != nil {
			t.Fatal(err)
		}
		o, err := agent.Server.EndOwnBlock(path.Base(agent.BlockedSenderPage.Link(a, e.Until)))
		if err != nil || !o.Blocked || o.Stays != x.want {
			t.Errorf("%s: %+v, %v", source, o, err)
		}
	}
}

// The page must not claim that mail is rejected while nothing is dropped. If a whole network is blocked, the page must
// name it, because the visitor's own server may have done nothing wrong.
func TestBlockedSenderPageShowsBlockedNetworkAndDisabledFiltering(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	until := time.Now().Add(time.Hour)
	for _, p := range []string{"198.18.0.1/32", "198.18.1.0/24"} {
		if _, err := agent.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(p), Kind: block.Block, Cause: block.Dictionary, Scope: block.ScopeMX, Until: until}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	reads := func(source, network string, passes bool) {
		t.Helper()
		o, err := agent.Server.OwnBlock(path.Base(agent.BlockedSenderPage.Link(netip.MustParseAddr(source), until)))
		var want netip.Prefix
		if network != "" {
			want = netip.MustParsePrefix(network)
		}
		if err != nil || !o.Blocked || o.Passes != passes || o.Network != want {
			t.Errorf("%s: %+v, %v", source, o, err)
		}
	}
	reads("198.18.0.1", "", false)
	reads("198.18.1.1", "198.18.1.0/24", false)
	agent.Attachment.SwitchOff("root", "")
	reads("198.18.0.1", "", true)
	agent.Attachment.ClearOffMarker()
	agent.Commit(t)
	agent = agent.Restart(t, agenttest.Config(func(c *config.Config) { c.DryRun = true }))
	reads("198.18.0.1", "", true)
}

func TestSelfDelistingCannotRemoveBlockThatContainsManualBlock(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	until := time.Now().Add(time.Hour)
	for p, cause := range map[string]block.Cause{"2001:db8:1:2::/64": block.Dictionary, "2001:db8:1:2::7/128": block.Manual} {
		if _, err := agent.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(p), Kind: block.Block, Cause: cause, Scope: cause.Scope(), Until: until}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	o, err := agent.Server.EndOwnBlock(path.Base(agent.BlockedSenderPage.Link(netip.MustParseAddr("2001:db8:1:2::8"), until)))
	if err != nil || o.Stays != control.StaysByHand {
		t.Errorf("%+v, %v", o, err)
	}
}

// The button unblocks the /64 of a known sender, unless that would remove a block that another address has earned.
func TestSelfDelistingOfIPv6Sender(t *testing.T) {
	t.Parallel()
	const network, sender, neighbor = "2001:db8:1:2::/64", "2001:db8:1:2::25", "2001:db8:1:2::66"
	for name, x := range map[string]struct {
		blocks                     map[string]block.Cause
		dropsSender, dropsNeighbor bool
	}{
		"dictionary attack": {map[string]block.Cause{network: block.Dictionary}, false, false},
		"DNSBL":             {map[string]block.Cause{network: block.DNSBL}, false, true},
		"brute force":       {map[string]block.Cause{network: block.Dictionary, neighbor + "/128": block.AuthBrute}, true, true},
	} {
		agent := newPageAgent(t)
		agent.History.Senders.MergeFromPeer([]netip.Addr{netip.MustParseAddr(sender)}, time.Now())
		for p, cause := range x.blocks {
			addBlock(t, agent, p, cause, "")
		}
		o, err := agent.Server.EndOwnBlock(linkTo(agent, sender))
		if err != nil || o.Blocked != x.dropsSender || agent.Drops(sender) != x.dropsSender || agent.Drops(neighbor) != x.dropsNeighbor {
			t.Errorf("%s: %+v, %v; the neighbor is dropped: %v", name, o, err, agent.Drops(neighbor))
		}
	}
}

func TestSelfDelistingEndsScoredBlockAndListingButNoFeed(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	now := time.Now()
	until := now.Add(time.Hour)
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
		e := block.Entry{
			Prefix: sender,
			Kind:   block.Block,
			Cause:  cause,
			Scope:  block.ScopeMX,
			Until:  until,
			List:   list,
		}
		if _, err := agent.Table.Apply(e, now); err != nil {
			t.Fatal(err)
		}
	}

	got, err := agent.Server.EndOwnBlock(path.Base(agent.BlockedSenderPage.Link(sender.Addr(), until)))
	if err != nil {
		t.Fatal(err)
	}
	if got.Cause != block.Feed || got.Stays != control.StaysByHand {
		t.Errorf("EndOwnBlock = %+v, want a feed's block that only an operator can end", got)
	}
}
