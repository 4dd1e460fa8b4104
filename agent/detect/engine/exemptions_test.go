package engine

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// exemptions holds a function for each way in which the block table can exempt a prefix.
var exemptions = map[string]func(*fixture, netip.Prefix){
	"config": func(f *fixture, p netip.Prefix) {
		f.must(f.opts.Table.SetNever([]block.Never{{Prefix: p, Rule: "config", Config: true}}, f.now))
	},
	"DNS-based entry": func(f *fixture, p netip.Prefix) {
		f.must(f.opts.Table.SetNever([]block.Never{{Prefix: p, Rule: "spf:example.net", Sender: true}}, f.now))
	},
	"allow add": func(f *fixture, p netip.Prefix) {
		f.applyEntry(block.Entry{Prefix: p, Kind: block.Allow, Cause: block.Manual})
	},
	"grace period": func(f *fixture, p netip.Prefix) { f.unblock(p, time.Hour) },
}

// unblock simulates an operator's unblock, which exempts p for the grace period.
func (f *fixture) unblock(p netip.Prefix, gracePeriod time.Duration) {
	f.applyEntry(block.Entry{Prefix: p, Kind: block.Clear, Until: f.now.Add(gracePeriod)})
	f.step(Unblocked{p})
}

// wantNoBlocks also fails for a block that an exemption overrides.
func (f *fixture) wantNoBlocks() {
	f.t.Helper()
	if blocks, _ := f.opts.Table.List(block.Query{All: true}, f.now); len(blocks) > 0 {
		f.t.Errorf("the table has a block of %v, want none", blocks[0].Prefix)
	}
}

// The offences of an exempt client must not count against its neighbors or its network.
func TestExemptClientCausesNoBlock(t *testing.T) {
	for name, exempt := range exemptions {
		t.Run(name+", IPv6 neighbor", func(t *testing.T) {
			f := newFixture(t)
			exempt(f, prefix("2001:db8:2::7/128"))

			for range 25 {
				f.logEvent(maillog.UnknownRecipient, "2001:db8:2::7")
			}
			f.wantNoBlocks()

			if n := f.repeatUntilBlocked(maillog.UnknownRecipient, "2001:db8:2::8"); n != 10 {
				t.Errorf("the neighbor was blocked after %d unknown recipients, want 10", n)
			}
		})

		t.Run(name+", network", func(t *testing.T) {
			f := newFixture(t)
			exempt(f, prefix("198.51.100.0/25"))

			// Twenty exempt offenders would be enough for a block of the /24.
			for host := range 20 {
				for range 3 {
					f.logEvent(maillog.UnknownRecipient, fmt.Sprintf("198.51.100.%d", host))
				}
			}

			// A network is evaluated at most every ten minutes. Then a host outside the exemption offends once.
			f.wait(11 * time.Minute)
			f.logEvent(maillog.UnknownRecipient, "198.51.100.200")

			f.wantNoBlocks()
		})

		t.Run(name+", listed SYN", func(t *testing.T) {
			f := newFixture(t)
			client := addr("2001:db8:2::7")
			exempt(f, singleAddress(client))

			if f.CanBlockSYN(client, f.now) {
				t.Error("CanBlockSYN = true, want false")
			}
			f.step(ListedSYN{Client: client, TTL: time.Minute})
			f.wantNoBlocks()
		})
	}
}

func TestListedSYNCausesLocalBlockWithoutWaiting(t *testing.T) {
	f := newFixture(t)
	f.needsPTR = true
	f.step(PeersAlive(true))

	f.step(ListedSYN{Client: addr(client), TTL: time.Minute})

	entry := f.opts.Table.Decide(singleAddress(addr(client)), f.now).By
	if entry == nil {
		t.Fatal("the client has no entry, want a block")
	}
	if !entry.Local {
		t.Error("the block is replicated to peers, want a local one")
	}
	if left := entry.Until.Sub(f.now); left != time.Minute {
		t.Errorf("the block lasts %v, want the listing's TTL of one minute", left)
	}
	if f.standing(addr(client)).IsScored {
		t.Error("the client has a score, want none for a SYN that may be spoofed")
	}

	// The listing turns out to be invalid.
	f.step(InvalidListing(entry.Prefix))
	f.wantNotBlocked(client)
}

func TestAddressUnblockedInBlockedSourceCanBeBlockedAgain(t *testing.T) {
	const client = "2001:db8:2::7"
	for _, cause := range []block.Cause{block.Dictionary, block.Manual} {
		f := newFixture(t)
		f.addBlock(block.Entry{Prefix: prefix("2001:db8:2::/64"), Cause: cause})
		f.unblock(singleAddress(addr(client)), 0) // no grace period
		f.wait(time.Minute)

		got := f.attack(client).Decisions[0].Result.Entry.Prefix
		if got != singleAddress(addr(client)) {
			t.Errorf("inside a block with cause %v, the new block is of %v, want the address alone", cause, got)
		}
	}
}

// Accepted mail makes a node ask its peers about the source again, which must not blame the address that delivered it.
func TestPeerScoreDoesNotBlockAddressThatOnlyDeliveredMail(t *testing.T) {
	const sender, attacker = "2001:db8:2::25", "2001:db8:2::bad"
	f := newFixture(t)
	for range 30 {
		f.logEvent(maillog.UnknownRecipient, attacker)
	}

	f.applyEntry(block.Entry{Prefix: singleAddress(addr(sender)), Kind: block.Clear})
	f.wait(time.Minute)

	f.logEvent(maillog.Delivered, sender)
	f.step(PeerScore{Client: addr(sender), SharedScore: score.SharedScore{Points: 10}})
	f.wantNotBlocked(sender)
}

// A feed lists the client's network, but does not apply to the client because it is known.
func TestFeedThatExemptsClientDoesNotPreventTrials(t *testing.T) {
	f := newTrialFixture(t, maillog.Delivered, maillog.UnknownRecipient)
	feed := block.FeedList{Name: "feed"}
	f.must(feed.List.Add(prefix("198.18.0.0/24")))
	f.must(feed.Known.Add(singleAddress(addr(client))))
	_, err := f.opts.Table.SetFeed(feed, f.now)
	f.must(err)

	f.wantConnectionsAdmitted(client, 2)
}
