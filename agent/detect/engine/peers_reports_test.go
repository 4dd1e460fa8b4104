package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file tests what a node reports to its peers, and what their scores and entries change on it.

func TestEventsWhoseScoreIsShared(t *testing.T) {
	for _, tt := range []struct {
		kind           maillog.Kind
		wasAsked, want bool
	}{
		{kind: maillog.UnknownRecipient, want: true},
		{kind: maillog.AuthFailure},
		{kind: maillog.Connect},
		{kind: maillog.Delivered},
		{kind: maillog.Delivered, wasAsked: true, want: true},
	} {
		f := newFixture(t)
		f.opts.Clustered = true
		f.step(PeerScore{Client: addr(client), JustAsked: tt.wasAsked})

		if got := f.logEvent(tt.kind, client).ShareScore; got != tt.want {
			t.Errorf("%v, peers were asked: %t: ShareScore = %t, want %t", tt.kind, tt.wasAsked, got, tt.want)
		}
	}
}

func TestPeersLearnOfKnownSenderAndUsersOnce(t *testing.T) {
	accepted := maillog.Event{Kind: maillog.Delivered}
	delivered := maillog.Event{Kind: maillog.Recipient, User: ownName}
	discarded := maillog.Event{Kind: maillog.SpamReject, RevokesDelivery: true}
	login := maillog.Event{Kind: maillog.AuthSuccess, User: ownName}
	type events = []maillog.Event

	for name, tt := range map[string]struct {
		omitsDeliveries bool // the log does not show deliveries to mailboxes
		events          events
		sender, users   []int // indexes of the events that are reported
	}{
		"delivered mail":   {events: events{accepted, delivered, accepted, delivered}, sender: []int{1}},
		"no delivery line": {events: events{accepted, accepted}, omitsDeliveries: true, sender: []int{0}},
		"discarded mail":   {events: events{accepted, discarded, delivered}},
		"logins":           {events: events{login, login}, sender: []int{0}, users: []int{0}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t) // in a node's first week, one message makes a known sender
			f.opts.Clustered = true
			if !tt.omitsDeliveries {
				f.logEvent(maillog.Recipient, "198.51.100.7")
			}

			var sender, users []int
			for i, event := range tt.events {
				out := f.logWithDefaults(event)
				if out.ShareKnownSender {
					sender = append(sender, i)
				}
				if out.ShareUsers {
					users = append(users, i)
				}
			}

			if !slices.Equal(sender, tt.sender) {
				t.Errorf("the events %v report a known sender, want %v", sender, tt.sender)
			}
			if !slices.Equal(users, tt.users) {
				t.Errorf("the events %v report users, want %v", users, tt.users)
			}
		})
	}
}

func TestQueryRepeatsDecisionOnlyIfPeersHavePoints(t *testing.T) {
	f := newFixture(t)
	f.listPoints = -10 // a DNSWL exempts the client at the usual threshold
	f.attack(client)

	if got := f.step(PeerScore{Client: addr(client), JustAsked: true}).Decisions; len(got) > 0 {
		t.Errorf("a query without points leads to %+v, want no decision", got)
	}

	f.step(PeerScore{Client: addr(client), SharedScore: score.SharedScore{Points: 50}, JustAsked: true})
	f.wantBlocked(client)
}

// replicateFrom makes an entry on a peer, and passes it to f.
func (f *fixture) replicateFrom(peer *fixture, entry block.Entry) Effects {
	f.t.Helper()
	result, err := peer.opts.Table.Apply(entry, f.now)
	f.must(err)
	_, err = f.opts.Table.Merge(result.Entry, f.now)
	f.must(err)
	return f.step(PeerEntries{result.Entry})
}

func TestPeersDNSBLBlockIsPassedOnOnlyIfEnforced(t *testing.T) {
	const usedList, otherList = 5, 6
	for name, tt := range map[string]struct {
		list   uint16
		reason string
		want   int
	}{
		"list of the local MTA": {list: usedList, want: 1},
		"other list":            {list: otherList},
		"known client":          {list: usedList, reason: "known client"},
	} {
		f := newFixture(t)
		f.opts.Table.SetRejectingLists([]uint16{usedList}, f.now)
		entry := f.mergePeerBlock(block.DNSBL, tt.list)
		entry.Reason = tt.reason

		if got := len(f.step(PeerEntries{entry}).PeerBlocks); got != tt.want {
			t.Errorf("%s: %d blocks are passed on, want %d", name, got, tt.want)
		}
	}
}

func TestScoreAfterEntryOfPeer(t *testing.T) {
	source := prefix(client + "/32")
	lift := block.NewLift(source, block.Dictionary, block.ScopeMX, "")
	selfService := lift
	selfService.Hits = 0

	for name, tt := range map[string]struct {
		entry            block.Entry
		left             float64 // fraction of the score
		selfServiceLifts int
	}{
		"lift":               {entry: lift, left: 0.5},
		"self-service lift":  {entry: selfService, left: 0.5, selfServiceLifts: 1},
		"end of a listing":   {entry: block.NewLift(source, block.DNSBL, block.ScopeNone, ""), left: 0.5},
		"unblock":            {entry: block.Entry{Kind: block.Clear, Prefix: source}},
		"unblock of network": {entry: block.Entry{Kind: block.Clear, Prefix: prefix("198.18.0.0/24")}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.logEvents(maillog.UnknownRecipient, 4)
			want := tt.left * f.currentEvidence(client).Score

			out := f.replicateFrom(newNamedFixture(t, "mx2"), tt.entry)
			f.step(Tick{})

			if got := f.currentEvidence(client).Score; got != want {
				t.Errorf("the score is %v, want %v", got, want)
			}
			if got := len(out.PeerSelfServiceLifts); got != tt.selfServiceLifts {
				t.Errorf("%d self-service lifts are passed on, want %d", got, tt.selfServiceLifts)
			}
			if got := f.step(Tick{}).Resets; len(got) > 0 {
				t.Errorf("a second tick resets %v, want nothing", got)
			}
		})
	}
}

func TestPeerResetsScoresByWithdrawingBlocksOfThisNode(t *testing.T) {
	for target, want := range map[string]bool{"mx1": true, "mx3": false} {
		f := newNamedFixture(t, "mx1")
		f.logEvent(maillog.UnknownRecipient, client)

		f.step(PeerEntries{{Origin: "mx2", Kind: block.OriginClear, Target: target}})

		if got := f.currentEvidence(client).Score == 0; got != want {
			t.Errorf("withdrawing the blocks of %s resets the score: %t, want %t", target, got, want)
		}
	}
}

func TestOnlyEffectiveUnblockOfPeerResetsScore(t *testing.T) {
	source := prefix(client + "/32")
	f := newFixture(t)
	f.unblock(source, 0)
	before := block.StampAt(f.now.Add(-time.Hour))
	f.wait(time.Hour)

	for name, entry := range map[string]block.Entry{
		"unblock that the table has ignored": {Kind: block.Clear, Prefix: source, Stamp: block.StampAt(f.now)},
		"old removal from the allowlist":     {Kind: block.Disallow, Prefix: source, Stamp: before},
	} {
		f.logEvent(maillog.UnknownRecipient, client)
		f.step(PeerEntries{entry})

		if f.currentEvidence(client).Score == 0 {
			t.Errorf("%s: the client has no points, want them kept", name)
		}
	}
}
