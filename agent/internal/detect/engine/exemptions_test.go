package engine

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// exemptions holds a function for each way in which the block table can exempt a prefix.
var exemptions = map[string]func(*fixture, netip.Prefix){
	"config": func(x *fixture, p netip.Prefix) {
		x.must(x.opts.Table.SetNever([]block.Never{{Prefix: p, Rule: "config", Config: true}}, x.now))
	},
	"DNS-based entry": func(x *fixture, p netip.Prefix) {
		x.must(x.opts.Table.SetNever([]block.Never{{Prefix: p, Rule: "spf:example.net", Sender: true}}, x.now))
	},
	"allow add": func(x *fixture, p netip.Prefix) {
		_, err := x.opts.Table.Apply(block.Entry{Prefix: p, Kind: block.Allow, Cause: block.Manual}, x.now)
		x.must(err)
	},
	"grace period": func(x *fixture, p netip.Prefix) { x.unblock(p, time.Hour) },
}

func (x *fixture) unblock(p netip.Prefix, gracePeriod time.Duration) {
	_, err := x.opts.Table.Apply(block.Entry{Prefix: p, Kind: block.Clear, Until: x.now.Add(gracePeriod)}, x.now)
	x.must(err)
	x.step(Unblocked{p})
}

// wantNoBlocks also fails for a block that an exemption overrides.
func (x *fixture) wantNoBlocks() {
	x.t.Helper()
	if blocks, _ := x.opts.Table.List(block.Query{All: true}, x.now); len(blocks) > 0 {
		x.t.Errorf("the table has a block of %v, want none", blocks[0].Prefix)
	}
}

func TestExemptClientCausesNoBlock(t *testing.T) {
	for name, exempt := range exemptions {
		t.Run(name+", IPv6 neighbor", func(t *testing.T) {
			x := newFixture(t)
			exempt(x, prefix("2001:db8:2::7/128"))
			for range 25 {
				x.log(maillog.UnknownRecipient, "2001:db8:2::7")
			}
			x.wantNoBlocks()

			if n := x.repeatUntilBlocked(maillog.UnknownRecipient, "2001:db8:2::8"); n != 10 {
				t.Errorf("the neighbor was blocked after %d unknown recipients, want 10", n)
			}
		})

		t.Run(name+", network", func(t *testing.T) {
			x := newFixture(t)
			exempt(x, prefix("198.51.100.0/25"))
			for i := range 60 {
				x.log(maillog.UnknownRecipient, fmt.Sprintf("198.51.100.%d", i/3))
			}
			x.wait(11 * time.Minute)
			x.log(maillog.UnknownRecipient, "198.51.100.200")
			x.wantNoBlocks()
		})

		t.Run(name+", listed SYN", func(t *testing.T) {
			x := newFixture(t)
			client := addr("2001:db8:2::7")
			exempt(x, singleAddress(client))

			if x.CanBlockSYN(client, x.now) {
				t.Error("CanBlockSYN = true, want false")
			}
			x.step(ListedSYN{Client: client, TTL: time.Minute})
			x.wantNoBlocks()
		})
	}
}

func TestListedSYNCausesLocalBlockWithoutWaiting(t *testing.T) {
	x := newFixture(t)
	x.needsPTR = true
	x.step(PeersAlive(true))

	x.step(ListedSYN{Client: addr(client), TTL: time.Minute})
	by := x.opts.Table.Decide(singleAddress(addr(client)), x.now).By
	if by == nil || !by.Local || !by.Until.Equal(x.now.Add(time.Minute)) {
		t.Fatalf("the client has the entry %+v, want a local block for a minute", by)
	}
	if x.standing(addr(client)).IsScored {
		t.Error("the client has a score, want none for a SYN that may be spoofed")
	}

	x.step(InvalidListing(by.Prefix))
	x.wantBlocked(client, false)
}

func TestAddressUnblockedInBlockedSourceCanBeBlockedAgain(t *testing.T) {
	const client = "2001:db8:2::7"
	for _, cause := range []block.Cause{block.Dictionary, block.Manual} {
		x := newFixture(t)
		x.apply(block.Entry{Prefix: prefix("2001:db8:2::/64"), Cause: cause})
		x.unblock(singleAddress(addr(client)), 0)
		x.wait(time.Minute)

		if got := x.attack(client).Decisions[0].Result.Entry.Prefix; got != singleAddress(addr(client)) {
			t.Errorf("inside a block with cause %v, the new block is of %v, want the address alone", cause, got)
		}
	}
}

// Accepted mail makes a node ask its peers about the source again, which must not blame the address that delivered it.
func TestPeerScoreDoesNotBlockAddressThatOnlyDeliveredMail(t *testing.T) {
	const sender, attacker = "2001:db8:2::25", "2001:db8:2::bad"
	x := newFixture(t)
	for range 30 {
		x.log(maillog.UnknownRecipient, attacker)
	}
	_, err := x.opts.Table.Apply(block.Entry{Prefix: singleAddress(addr(sender)), Kind: block.Clear}, x.now)
	x.must(err)
	x.wait(time.Minute)

	x.log(maillog.Delivered, sender)
	x.step(PeerScore{Client: addr(sender), Points: 10})
	x.wantBlocked(sender, false)
}

func TestFeedThatExemptsClientDoesNotPreventTrials(t *testing.T) {
	x := newTrialFixture(t, maillog.Delivered, maillog.UnknownRecipient)
	feed := block.FeedList{Name: "feed"}
	x.must(feed.List.Add(prefix("198.18.0.0/24")))
	x.must(feed.Known.Add(singleAddress(addr(client))))
	_, err := x.opts.Table.SetFeed(feed, x.now)
	x.must(err)

	x.wantAdmitted(client, 2)
}
