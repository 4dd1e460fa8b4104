package api_test

import (
	"fmt"
	"net/http"
	"net/netip"
	"path"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/ops/responder"
)

// ownBlock returns what the page shows for the link with a token.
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

// tokenOf returns the token that an agent puts into the link for a block of 198.18.0.1.
func tokenOf(agent *agenttest.Agent, blockedUntil time.Time) string {
	return path.Base(agent.BlockedSenderPage.Link(netip.MustParseAddr("198.18.0.1"), blockedUntil))
}

// The links are valid, although the table has no block for them.
func TestBlockedSenderPageAcceptsValidLinks(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	now := time.Now()

	for name, blockedUntil := range map[string]time.Time{
		"block expires in an hour": now.Add(time.Hour),
		"block expired yesterday":  now.Add(-responder.Day),
		"no expiry":                {},
	} {
		info, err := agent.Server.OwnBlock(tokenOf(agent, blockedUntil))
		if err != nil {
			t.Errorf("%s: OwnBlock = %v, want no error", name, err)
		}
		wantEqual(t, name+": Blocked", info.Blocked, false)
	}
}

// A link that is forged, expired or from another site is rejected.
func TestBlockedSenderPageRejectsInvalidLinks(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	otherSite := newPageAgent(t)
	inAnHour := time.Now().Add(time.Hour)
	tooLongAgo := time.Now().Add(-responder.LinkGracePeriod - time.Minute)
	content := responder.Token{Source: netip.MustParsePrefix("198.18.0.1/32"), Until: inAnHour}

	for name, token := range map[string]string{
		"old":                      tokenOf(agent, tooLongAgo),
		"of another site":          tokenOf(otherSite, inAnHour),
		"signed with an empty key": responder.MakeToken(nil, content),
		"none":                     "",
	} {
		info, err := agent.Server.OwnBlock(token)

		wantEqual(t, name+": status", apiError(t, name, err).Status, http.StatusNotFound)
		wantEqual(t, name+": Blocked", info.Blocked, false)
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
		got := endOwnBlock(t, agent, tt.source)
		if !got.Blocked || got.Stays != tt.want {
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

	got := endOwnBlock(t, agent, "2001:db8:1:2::8")

	wantEqual(t, "reason why the block stays", got.Stays, control.StaysByHand)
}

// The button unblocks the /64 of a known sender, unless that would remove a block that another address has caused.
func TestSelfDelistingOfIPv6Sender(t *testing.T) {
	t.Parallel()
	const network, sender, neighbor = "2001:db8:1:2::/64", "2001:db8:1:2::25", "2001:db8:1:2::66"

	for name, tt := range map[string]struct {
		blocks                     map[string]block.Cause
		dropsSender, dropsNeighbor bool
	}{
		"dictionary attack": {
			blocks: map[string]block.Cause{network: block.Dictionary},
		},
		"DNSBL": {
			blocks:        map[string]block.Cause{network: block.DNSBL},
			dropsNeighbor: true,
		},
		"brute force": {
			blocks:        map[string]block.Cause{network: block.Dictionary, neighbor: block.AuthBrute},
			dropsSender:   true,
			dropsNeighbor: true,
		},
	} {
		agent := newPageAgent(t)
		agent.History.Senders.MergeFromPeer([]netip.Addr{netip.MustParseAddr(sender)}, time.Now())
		for p, cause := range tt.blocks {
			blockAll(t, agent, cause, p)
		}

		info := endOwnBlock(t, agent, sender)

		wantEqual(t, name+": Blocked", info.Blocked, tt.dropsSender)
		wantDroppedIf(t, tt.dropsSender, name, agent, sender)
		wantDroppedIf(t, tt.dropsNeighbor, name, agent, neighbor)
	}
}

func TestSelfDelistingEndsScoredBlockAndListingButNoFeed(t *testing.T) {
	t.Parallel()
	agent := newPageAgent(t)
	now := time.Now()
	sender := netip.MustParsePrefix("198.18.0.1/32")
	agent.History.Senders.MergeFromPeer([]netip.Addr{sender.Addr()}, now)

	// The known sender is blocked three times: by a feed, for an attack, and for a listing.
	feed := block.FeedList{Name: "own"}
	if err := feed.List.Add(sender); err != nil {
		t.Fatal(err)
	}
	if _, err := agent.Table.SetFeed(feed, now); err != nil {
		t.Fatal(err)
	}
	blockAll(t, agent, block.Dictionary, sender.String())
	agent.Table.SetRejectingLists([]uint16{dnsbl.ListNumber(psblZone)}, now)
	blockAsListed(t, agent, sender.String(), psblZone)

	got := endOwnBlock(t, agent, sender.Addr().String())
	if got.Cause != block.Feed || got.Stays != control.StaysByHand {
		t.Errorf("EndOwnBlock = %+v, want a feed's block that only an operator can end", got)
	}
}

func TestOwnBlockReportsLoginTrials(t *testing.T) {
	t.Parallel()
	const guesser, spammer, banned = "198.18.0.1", "198.18.1.1", "198.18.2.1"

	for _, probation := range []config.Probation{config.ProbationAll, config.ProbationKnown} {
		getsTrial := probation == config.ProbationAll // the guesser has never logged in
		agent := newPageAgent(t, agenttest.Config(func(c *config.Config) { c.Block.Probation = probation }))
		var log agenttest.MailLog
		for i := range 60 {
			log.FailedLogin(time.Now(), fmt.Sprintf("user%d@example.org", i), guesser)
		}
		agent.ProcessLog(&log)
		agent.ProcessDictionaryAttack(spammer, 60)
		blockAll(t, agent, block.Manual, banned)

		for client, want := range map[string]bool{guesser: getsTrial, spammer: false, banned: false} {
			info := ownBlock(t, agent, linkTo(agent, client))
			if !info.Blocked || info.LoginTrials != want {
				t.Errorf("probation %v: OwnBlock(%s) = %+v, want a login trial: %t", probation, client, info, want)
			}
		}
	}
}
