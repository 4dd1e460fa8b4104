package engine

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func (f *fixture) logMissAt(at time.Time, hasName bool) {
	f.answerLookups(f.step(Event{&maillog.Event{
		Kind: maillog.UnknownRecipient, Source: addr(client), Time: at, Count: 1,
		User: f.newName(), HasVerifiedName: hasName,
	}}))
}

func TestAllowanceGrowsBackAfterChangeOfColumn(t *testing.T) {
	for _, hits := range []int{1, 400} {
		f := newFixture(t)
		for range hits {
			f.logName(maillog.Delivered, client, ownName)
			f.receiveOtherMail(20)
		}
		for range 10 {
			f.logMissAt(f.now, true)
		}
		f.repeatUntilBlocked(maillog.UnknownRecipient, client)
		f.wait(time.Hour)

		var perDay []int
		for range 6 {
			f.receiveOtherMail(500)
			if !f.isBlocked(client) {
				f.repeatUntilBlocked(maillog.UnknownRecipient, client)
				f.wait(time.Hour)
			}

			f.connect(client, 1)
			n := 0
			for ; n < 11_000 && f.probation().Daily == trials.Open; n++ {
				f.logMissAt(f.now, true)
			}
			perDay = append(perDay, n)
			f.disconnect()
			f.wait(25 * time.Hour)
		}

		if perDay[1] < 400 {
			t.Errorf("with %d hits, the second daily trial allows %d misses, want about 500", hits, perDay[1])
		}
	}
}

func TestOldMissesDecayLikeOthers(t *testing.T) {
	for name, isOld := range map[string]bool{"live": false, "old": true} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			start := f.now
			for i := range 60 {
				at := start.Add(time.Duration(i-61) * 8 * time.Hour)
				if !isOld {
					f.now = at
				}
				f.logMissAt(at, false)
				if i%15 == 2 {
					f.step(Event{&maillog.Event{Kind: maillog.Delivered, Source: addr(client), Time: at, Count: 1}})
					f.step(Event{&maillog.Event{Kind: maillog.Recipient, Source: addr(client), Time: at, User: ownName}})
				}
			}

			f.now = start
			f.wantState(client, free)
			f.guess(1)
			f.wantState(client, free)
		})
	}
}

func TestPeerDoesNotEstablishABot(t *testing.T) {
	for name, isClustered := range map[string]bool{"alone": false, "cluster": true} {
		t.Run(name, func(t *testing.T) {
			f, peer := newFixture(t), newNamedFixture(t, "mx2")
			f.opts.Clustered, peer.opts.Clustered = isClustered, isClustered
			exchange := func() {
				peer.now = f.now
				peer.step(AllowanceReports(f.TakeAllowanceReports()))
				f.step(AllowanceReports(peer.TakeAllowanceReports()))
			}

			f.guess(45)
			f.logEvents(maillog.Delivered, 1)
			f.logEvents(maillog.Recipient, 1)
			exchange()

			f.wait(day)
			f.guess(1)
			exchange()
			f.guess(200)
			f.wantState(client, firewalled)
		})
	}
}

func TestNameEndsFirewallWithoutLedger(t *testing.T) {
	f, peer := newFixture(t), newNamedFixture(t, "mx2")
	f.guess(60)
	peer.now = f.now
	peer.pull(f)

	peer.nameState = resolve.StateVerified
	peer.wait(2 * time.Hour)
	peer.answerLookups(peer.step(Attempt{Connection: smtpConnection(client, peer.nextPort())}))
	peer.settle()
	peer.wantState(client, blocked)
}

func TestAttackerOnDNSWLIsBlockedOrWarnedOf(t *testing.T) {
	f := newFixture(t)
	f.listPoints = -10
	n := f.send(mailing{hasName: true}, 15_000)
	if !f.isBlocked(client) && len(f.Notices(f.now)) == 0 {
		t.Errorf("%d misses cause nothing, want a block or a warning", n)
	}
}

func TestNameEndsFirewallOfClientOnDNSWL(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 2000)
	f.wait(2 * time.Hour)

	f.listPoints = -10
	f.nameState = resolve.StateVerified
	f.answerLookups(f.step(Attempt{Connection: smtpConnection(client, f.nextPort())}))
	f.wantState(client, blocked)
}

func TestEndOfFirewallBlocksNoNeighbor(t *testing.T) {
	const from = "2001:db8::1"
	f, peer := newFixture(t), newNamedFixture(t, "mx2")
	f.send(mailing{from: from}, 2000)
	peer.now = f.now
	peer.step(AllowanceReports{{Addr: addr(from).As16(), Update: allowance.Update{Traits: allowance.VerifiedName}}})
	for _, entry := range f.opts.Table.CoveringEntries(singleAddress(addr(from))) {
		_, err := peer.opts.Table.Merge(entry, peer.now)
		f.must(err)
		peer.step(PeerEntries{entry})
	}

	peer.wantState("2001:db8::2", free)
	peer.settle()
	peer.wantState(from, blocked)
	peer.wantNotBlocked("2001:db8::2")
}

func TestNoFirewallWhileUsualMailHasStopped(t *testing.T) {
	f := newFixture(t)
	for range 72 {
		f.receiveOtherMail(50)
		f.wait(time.Hour)
	}

	f.logEvents(maillog.Delivered, 4)
	f.logEvents(maillog.UnknownRecipient, 60)
	for range 7 {
		f.receiveOtherMail(1)
		f.answerLookups(f.wait(time.Hour))
	}
	f.wantState(client, blocked)
}
