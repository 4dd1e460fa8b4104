package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// receiveAllowanceReport submits a peer's report about the client.
func (f *fixture) receiveAllowanceReport(u allowance.Update) {
	f.step(AllowanceReports{{Addr: addr(client).As16(), Update: u}})
}

// wantMailServerReported takes the reports, and checks that one of them tells of a mail server.
func (f *fixture) wantMailServerReported() {
	f.t.Helper()
	if got := f.TakeAllowanceReports(); !slices.ContainsFunc(got, allowance.Report.IsMailServer) {
		f.t.Errorf("the reports are %+v, want one of a mail server", got)
	}
}

func TestWhichMissesOfABlockedClientAreReported(t *testing.T) {
	for name, tt := range map[string]struct {
		past        maillog.Kind
		connections int
		want        int
	}{
		"bot":              {noHistory, 0, 0},
		"bot in a trial":   {noHistory, 1, 1},
		"client with mail": {maillog.Delivered, 0, 1},
	} {
		f := newTrialFixture(t, tt.past, maillog.UnknownRecipient)
		f.opts.Clustered = true
		f.receiveAllowanceReport(allowance.Update{})
		f.connect(client, tt.connections)
		f.logForLedger(nthMiss(1))
		f.TakeAllowanceReports()

		f.logForLedger(nthMiss(2))
		if got := f.TakeAllowanceReports(); len(got) != tt.want {
			t.Errorf("%s: the reports of a miss are %+v, want %d", name, got, tt.want)
		}
	}
}

func TestAllowanceReportsFitIntoOneMessage(t *testing.T) {
	f := newFixture(t)
	f.opts.Clustered = true
	f.send(mailing{hasName: true, isAlone: true}, allowance.MaxReports)
	if got := len(f.TakeAllowanceReports()); got != allowance.MaxReports {
		t.Errorf("%d reports are waiting, want %d", got, allowance.MaxReports)
	}
}

func TestAllowanceOfAWideIPv6SourceIsNotShared(t *testing.T) {
	const from = "2001:db8::1"
	f := newFixture(t)
	f.opts.Clustered = true
	f.opts.Scoring.Block.IPv6Prefix = 48
	f.send(mailing{from: from}, 1)
	f.step(AllowanceReports{{Addr: addr(from).As16(), Update: allowance.Update{Misses: 100}}})

	counts, _ := f.AllowanceOf(addr(from), f.now)
	if reports := f.TakeAllowanceReports(); len(reports) > 0 || counts.Used != 1 {
		t.Errorf("there are %d reports and %g misses, want no report and the one local miss", len(reports), counts.Used)
	}
}

// A mail queue tries a deferred recipient on each node.
func TestRecipientThatTwoNodesDeferIsOneMiss(t *testing.T) {
	deferral := func(n int) maillog.Event { return asMiss(maillog.Event{User: nthName(n), Temporary: true}) }
	for name, isOpenedByPeer := range map[string]bool{"a miss": false, "the peer": true} {
		f := newFixture(t)
		f.logForLedger(deferral(1))
		if !isOpenedByPeer {
			f.logForLedger(maillog.Event{Kind: maillog.Delivered}, deferral(2))
		}

		for _, n := range []int{1, 2} {
			f.receiveAllowanceReport(allowance.Update{Recipient: uint32(nthName(n) >> 32), Misses: 1, IsDeferred: true})
		}
		if got := f.clientLedger().Guesses; got != 2 {
			t.Errorf("in a ledger that %s has opened, two recipients are %g misses, want 2", name, got)
		}
	}
}

// Each node has its own hash in Event.User.
func TestNodesRecognizeARecipientByItsPortableHash(t *testing.T) {
	for portable, want := range map[uint64]float64{nthName(7): 1, 0: 2} {
		f, peer := newFixture(t), newNamedFixture(t, "mx2")
		for i, node := range []*fixture{f, peer} {
			node.opts.Clustered = true
			node.opts.HashName = func(name string) (hash accounts.LoginHash) {
				copy(hash[:], "k"+name)
				return hash
			}
			node.logEvents(maillog.Delivered, 1)
			node.logForLedger(asMiss(maillog.Event{User: nthMiss(1 + i).User, PortableRecipient: portable}))
		}

		f.step(AllowanceReports(peer.TakeAllowanceReports()))
		if got := f.clientLedger().Guesses; got != want {
			t.Errorf("with the portable hash %#x, there are %g different misses, want %g", portable, got, want)
		}
	}
}

func TestTrialLastsLongerForMissesThatAPeerHasCounted(t *testing.T) {
	const limit = 200
	missesInTrial := func(reported int) (n int) {
		f := newTrialFixture(t, maillog.Delivered, maillog.RelayDenied)
		for i := range reported {
			f.receiveAllowanceReport(allowance.Update{Recipient: uint32(nthMiss(1+i).User >> 32), Misses: 1})
		}

		f.connect(client, 1)
		for ; n < limit && f.probation().Ordinary == trials.Open; n++ {
			f.logForLedger(nthMiss(1 + n))
		}
		return n
	}

	if repeats, others := missesInTrial(limit), missesInTrial(0); repeats <= others {
		t.Errorf("a trial allows %d repeats and %d new misses, want more repeats", repeats, others)
	}
}

func TestPeerWithMissesIsToldThatTheClientIsAMailServer(t *testing.T) {
	f := newFixture(t)
	f.opts.Clustered = true
	f.logEvents(maillog.Delivered, 2*maxEstimatedHits)
	f.wait(day)
	f.TakeAllowanceReports()

	for range 2 { // the first answer is lost
		f.receiveAllowanceReport(allowance.Update{Misses: 1})
		f.wantMailServerReported()
	}
}

func TestOnlyTheReportOfAMailServerEndsAFirewall(t *testing.T) {
	f := newFixture(t)
	f.opts.Clustered = true
	f.guess(60)
	f.wait(2 * nameLookupInterval)

	f.receiveAllowanceReport(allowance.Update{Misses: 1})
	f.wantNameLookups(f.wait(time.Second))
	f.wantState(client, firewalled)

	f.receiveAllowanceReport(allowance.Update{Traits: allowance.VerifiedName})
	f.settle()
	f.wantState(client, blocked)
	f.wantMailServerReported()
}
