package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestListingAloneBlocksAfterWaitForPeers(t *testing.T) {
	const client = "198.51.100.7"
	f := newFixture(t)
	f.step(PeersAlive(true))

	out := f.step(DNSResult{&dnslist.Finding{Source: addr(client), TotalPoints: 100}})
	if !out.AwaitsPeers {
		t.Fatalf("effects of a listing: %+v, want a wait for peers", out)
	}

	// The peers know nothing about the client.
	f.now = f.now.Add(replyTimeout)
	f.step(PeerScore{Client: addr(client)})
	f.wantBlocked(client)
}

// Peers report an IPv6 source by the first address of its /64. If the /64 also has a legitimate sender, their points
// must block only the address that has offended here.
func TestPeerScoreBlocksOffenderInSharedIPv6Network(t *testing.T) {
	const prefixAddr, sender, offender = "2001:db8:2::", "2001:db8:2::25", "2001:db8:2::bad"
	f := newFixture(t)
	f.step(Event{&maillog.Event{Kind: maillog.Delivered, Source: addr(sender), Time: f.now, Count: 1}})
	// With the credit for that message, nine unknown recipients stay below the threshold.
	f.step(Event{&maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(offender), Time: f.now, Count: 9}})
	f.wantNotBlocked(offender)

	f.step(PeerScore{Client: addr(prefixAddr), SharedScore: score.SharedScore{Points: 50}})
	f.wantBlocked(offender)

	out := f.step(PeerScore{Client: addr(prefixAddr), SharedScore: score.SharedScore{Points: 75}})
	if len(out.Decisions) > 0 {
		t.Errorf("a further score led to %+v, want no decision", out.Decisions)
	}
	f.wantNotBlocked(prefixAddr)
	f.wantNotBlocked(sender)
}

// An unknown recipient in a foreign domain is also scored as a relay attempt. The first offence concerns the peers even
// if the second has no weight.
func TestForeignRecipientIsSharedWithoutRelayWeight(t *testing.T) {
	f := newFixture(t)
	f.opts.Clustered = true
	f.offences[maillog.RelayDenied] = false

	out := f.step(Event{&maillog.Event{
		Kind:             maillog.UnknownRecipient,
		Source:           addr("198.51.100.7"),
		Time:             f.now,
		Count:            1,
		ForeignRecipient: true,
	}})
	if !out.ShareScore {
		t.Error("ShareScore = false, want the client's score to be reported to the peers")
	}
}

// mergePeerBlock adds a block of the client that mx2 has made, without telling the engine.
func (f *fixture) mergePeerBlock(cause block.Cause, list uint16) block.Entry {
	f.t.Helper()
	entry := block.Entry{
		Origin: "mx2",
		Prefix: prefix(client + "/32"),
		Kind:   block.Block,
		Cause:  cause,
		Scope:  block.ScopeMX,
		Since:  f.now,
		Until:  f.now.Add(3 * day),
		Stamp:  block.StampAt(f.now),
		Epoch:  1,
		Seq:    1,
		List:   list,
	}
	if list != 0 {
		entry.Epoch = block.ListEpoch(entry.Epoch)
	}

	_, err := f.opts.Table.Merge(entry, f.now)
	f.must(err)
	return entry
}

// newPeerTrialFixture returns a node on which a trial for a peer's block is running, and a message has been accepted.
func newPeerTrialFixture(t *testing.T, cause block.Cause, list uint16) *fixture {
	f := newFixture(t)
	f.opts.Table.SetRejectingLists([]uint16{list}, f.now)
	f.mergePeerBlock(cause, list)

	f.waitWithRetry(client, block.DNSBLTrialInterval)
	f.wantConnectionsAdmitted(client, 2)
	f.logEvent(maillog.Delivered, client)
	return f
}

func TestMessageDecidesTrialForPeersBlock(t *testing.T) {
	const checkedDomain, otherDomain = 10, 20
	for name, tt := range map[string]struct {
		delivery Delivery
		passes   bool
	}{
		"deferred in a checked domain": {Delivery{Domain: checkedDomain, State: maillog.Undelivered}, true},
		"deferred in another domain":   {Delivery{Domain: otherDomain, State: maillog.Undelivered}, false},
		"delivered in another domain":  {Delivery{Domain: otherDomain, State: maillog.Completed}, true},
		"bounced in a checked domain":  {Delivery{Domain: checkedDomain, State: maillog.NoRecipient}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newPeerTrialFixture(t, block.Dictionary, 0)
			f.step(Event{&maillog.Event{
				Kind:           maillog.UnknownRecipient,
				Source:         addr("198.19.0.1"),
				Time:           f.now,
				Count:          1,
				RejectedDomain: checkedDomain,
			}})
			f.wantBlocked(client)

			tt.delivery.Client = addr(client)
			f.step(tt.delivery)
			f.wantBlockedIf(client, !tt.passes)
		})
	}
}

func TestBouncesFailTrialForPeersBlock(t *testing.T) {
	f := newPeerTrialFixture(t, block.Dictionary, 0)

	bounces := 0
	for ; f.IsInTrial(addr(client), maillog.ServiceMX, f.now) && bounces < 100; bounces++ {
		f.step(Delivery{Client: addr(client), State: maillog.NoRecipient, Recipient: f.newName()})
	}
	f.step(Delivery{Client: addr(client), State: maillog.Completed})

	if bounces != 20 {
		t.Errorf("the trial fails after %d bounces, want 20", bounces)
	}
	f.wantBlocked(client)
}

func TestAnyMessagePassesTrialForPeersDNSBLBlock(t *testing.T) {
	const list = 5
	newPeerTrialFixture(t, block.DNSBL, list).wantNotBlocked(client)
}

func TestScoreOfClientBehindNAT64IsNotShared(t *testing.T) {
	f := newFixture(t)
	for client, want := range map[string]bool{"198.51.100.7": true, "2001:db8::1": true, "64:ff9b::198.51.100.7": false} {
		if got := f.SharesScoreOf(addr(client)); got != want {
			t.Errorf("SharesScoreOf(%s) = %t, want %t", client, got, want)
		}
	}
}

func TestBruteForceIsBlockedWithoutWaitForPeers(t *testing.T) {
	f := newFixture(t)
	f.step(PeersAlive(true))
	f.repeatUntilBlocked(maillog.AuthFailure, client) // the clock stands still, so a wait would not end
}

func TestPeerBlockForOneGuessIsNotPassedOnIfUsersLogInNearby(t *testing.T) {
	for neighbor, want := range map[string]int{"198.18.0.2": 0, "203.0.113.7": 1} {
		f := newFixture(t)
		f.step(Event{&maillog.Event{Kind: maillog.AuthSuccess, Source: addr(neighbor), Login: []byte("anna"), Count: 1}})

		out := f.step(PeerEntries{{
			Origin: "mx2",
			Prefix: prefix(client + "/32"),
			Kind:   block.Block,
			Cause:  block.AuthBrute,
			Since:  f.now,
			Until:  f.now.Add(time.Hour),
		}})
		if got := len(out.PeerBlocks); got != want {
			t.Errorf("with a user at %s, %d blocks are passed on, want %d", neighbor, got, want)
		}
	}
}

// In an IPv6 network with a legitimate sender, only the guesser's own address may be blocked.
func TestDistributedAttackBlocksGuesserInSharedIPv6Network(t *testing.T) {
	const sender, guesser = "2001:db8:2::25", "2001:db8:2::bad"
	f := newFixture(t)
	logLogin := func(kind maillog.Kind, from string) {
		f.step(Event{&maillog.Event{Kind: kind, Source: addr(from), Login: []byte("anna"), User: ownName, Count: 1}})
	}
	logLogin(maillog.AuthSuccess, "203.0.113.7")
	f.logEvent(maillog.Delivered, sender)
	for i := range 200 {
		logLogin(maillog.AuthFailure, fmt.Sprintf("198.19.%d.1", i))
	}

	logLogin(maillog.AuthFailure, guesser)
	f.wantBlocked(guesser)
	f.wantNotBlocked(sender)
}

// A node that reads its log late must block what one host with all lines would.
func TestLateLinesInCluster(t *testing.T) {
	for _, tt := range []struct {
		late       time.Duration
		recipients int
		peerPoints float64 // for offences that have just happened
		want       bool
	}{
		{time.Minute, 10, 0, true},
		{80 * time.Minute, 10, 0, true},
		{time.Minute, 9, 0, false},
		{2 * time.Hour, 10, 0, false},
		{80 * time.Minute, 6, 50, false},
		{10 * time.Minute, 6, 50, true},
	} {
		f := newFixture(t)
		f.step(PeersAlive(true))
		report := score.SharedScore{Points: tt.peerPoints}
		for range tt.recipients {
			event := maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Count: 1, User: f.newName()}
			event.Time = f.now.Add(-tt.late)
			f.step(Event{&event})
			f.step(PeerScore{Client: addr(client), SharedScore: report, JustAsked: true})
		}

		f.now = f.now.Add(replyTimeout)
		due, _ := f.DueVerdicts(f.now)
		for _, a := range due {
			f.step(PeerScore{Client: a, SharedScore: report, EndsWait: true})
		}
		if got := f.isBlocked(client); got != tt.want {
			t.Errorf("%+v: blocked is %t, want %t", tt, got, tt.want)
		}
	}
}
