package engine

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/allowance"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// answerLookups answers the PTR queries of a step with nameState.
func (f *fixture) answerLookups(out Effects) {
	for _, query := range out.PTRQueries {
		f.step(PTRResult{PTRQuery: query, State: f.nameState})
	}
}

// A mailing has two hits for three misses, so that its score stays at zero.
type mailing struct {
	from                          string // client by default
	hasName, hasDomains, isBounce bool
	isAlone                       bool // the site gets no other mail
	extraHits                     int  // for three misses
}

// send logs a mailing up to a block of its client, and returns the number of misses.
func (f *fixture) send(m mailing, maxMisses int) (misses int) {
	if m.from == "" {
		m.from = client
	}

	for misses < maxMisses && !f.isBlocked(m.from) {
		if misses%3 == 0 {
			f.sendHits(m)
		}
		if !m.isAlone {
			f.logEvent(maillog.Delivered, fmt.Sprint("198.51.100.", 1+misses%50))
		}

		misses++
		f.answerLookups(f.step(Event{&maillog.Event{
			Kind:            maillog.UnknownRecipient,
			Source:          addr(m.from),
			Time:            f.now,
			Count:           1,
			User:            f.newName(),
			HasVerifiedName: m.hasName,
			AutomatedSender: m.isBounce,

			AfterAcceptedRecipient: true,
		}}))
	}
	return misses
}

func (f *fixture) sendHits(m mailing) {
	for range 2 + m.extraHits {
		domain := uint64(ownName)
		if m.hasDomains {
			domain = f.newName()
		}
		f.logName(maillog.Delivered, m.from, domain)
	}
}

// These are the states of a client.
const (
	free       = "not blocked"
	blocked    = "blocked with trials"
	firewalled = "firewalled"
)

func (f *fixture) wantState(from, want string) {
	f.t.Helper()
	got := free
	if p, isBlocked := f.ProbationOf(addr(from), f.now); p.IsFirewalled {
		got = firewalled
	} else if isBlocked {
		got = blocked
	}

	if got != want {
		f.t.Fatalf("%s is %s, want it %s", from, got, want)
	}
}

func TestWhoIsFirewalled(t *testing.T) {
	lookup := func(state resolve.State) func(*fixture) { return func(f *fixture) { f.nameState = state } }
	for name, tt := range map[string]struct {
		mailing
		before func(*fixture)
		want   string
	}{
		"new client":               {want: firewalled},
		"forged senders":           {mailing: mailing{hasDomains: true}, want: firewalled},
		"name and one domain":      {mailing: mailing{hasName: true}, want: firewalled},
		"name and domains":         {mailing: mailing{hasName: true, hasDomains: true}, want: blocked},
		"name only in DNS":         {mailing{hasDomains: true}, lookup(resolve.StateVerified), blocked},
		"no names, and no DNS":     {mailing{hasDomains: true}, lookup(resolve.StateTemporary), blocked},
		"gateway":                  {mailing: mailing{hasName: true, hasDomains: true, isAlone: true}, want: free},
		"site without other mail":  {mailing: mailing{isAlone: true}, want: blocked},
		"more hits than misses":    {mailing: mailing{extraHits: 2}, want: free},
		"bounces":                  {mailing: mailing{isBounce: true}, want: blocked},
		"bounces of a mail server": {mailing: mailing{isBounce: true, hasName: true}, want: free},

		"new installation": {want: free, before: func(f *fixture) { f.opts.History.SetInstallTime(f.now) }},
		"allowlisted":      {want: free, before: func(f *fixture) { f.allowRule = "domain:example.net" }},
		"mail yesterday": {want: blocked, before: func(f *fixture) {
			f.logName(maillog.Delivered, client, ownName)
			f.wait(day)
		}},
		"known to a peer": {want: blocked, before: func(f *fixture) {
			f.opts.History.Senders.MergeFromPeer([]netip.Addr{addr(client)}, f.now)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			if tt.before != nil {
				tt.before(f)
			}

			f.send(tt.mailing, allowance.Initial-10)
			f.wantState(client, free)
			f.restart()
			f.send(tt.mailing, 100)
			f.wantState(client, tt.want)
		})
	}
}

func TestFirewallHoldsUntilItsBlockExpires(t *testing.T) {
	for _, from := range []string{client, "2001:db8::1"} {
		f := newFixture(t)
		f.send(mailing{from: from}, 2000)
		for range 71 {
			f.wait(time.Hour)
			f.restart()
			f.wantConnectionsAdmitted(from, 0)
		}

		f.wait(time.Hour)
		f.wantState(from, free)
		if got := f.send(mailing{from: from}, 2000); got > 12 {
			t.Errorf("%s gets %d misses after its block, want at most 12", from, got)
		}
		f.wantState(from, firewalled)
	}
}

func TestBurstIsFirewalledOnceOtherMailArrives(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{isAlone: true}, 2000)
	for range 3 {
		f.wantState(client, blocked)
		f.logEvent(maillog.Delivered, "198.51.100.1")
		f.wait(time.Minute)
	}
	f.wantState(client, firewalled)
}

func TestAttackOnBackupMXIsFirewalledOnSecondDay(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{isAlone: true}, 2000)
	f.wait(25 * time.Hour)
	f.connect(client, 1)
	f.logEvents(maillog.UnknownRecipient, 600)
	f.wantState(client, firewalled)
}

func TestQuietDayMakesNoGatewayOfAnAttacker(t *testing.T) {
	f := newFixture(t)
	otherMail := mailing{from: "198.19.0.1"}
	f.send(otherMail, 50)
	f.send(mailing{hasName: true, hasDomains: true}, 2000)

	for _, messages := range []int{50, 0} {
		f.wait(26 * time.Hour)
		f.send(otherMail, messages)
		f.connect(client, 1)
		f.logEvents(maillog.UnknownRecipient, 600)
		f.wantDaily(trials.Failed)
	}
}

// A peer of release 0.8.0 gives trials to a firewalled client.
func TestFirewallResumesAfterLift(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 2000)
	want := f.probation().Until

	f.wait(time.Hour)
	f.applyEntry(block.NewLift(prefix(client+"/32"), block.Dictionary, block.ScopeMX, ""))
	f.step(Lifted(prefix(client + "/32")))
	f.wantState(client, free)

	f.send(mailing{}, 12)
	f.wantState(client, firewalled)
	if got := f.probation().Until; !got.Equal(want) {
		t.Errorf("the block ends at %v, want %v as before", got, want)
	}
}

func TestFirewallClosesTheDailyTrial(t *testing.T) {
	f := newFixture(t)
	f.logEvent(maillog.Delivered, client)
	f.repeatUntilBlocked(maillog.UnknownRecipient, client)
	f.wait(time.Hour)
	f.send(mailing{from: "198.19.0.1"}, 10)
	f.wantConnectionsAdmitted(client, dailyConnections)

	f.logEvents(maillog.UnknownRecipient, 1100)
	f.logEvents(maillog.Delivered, 1)
	if open := f.OpenTrialConnections(); len(open) > 0 {
		t.Errorf("%d connections are open, want none", len(open))
	}

	f.wait(3*day - time.Minute)
	f.wantState(client, firewalled)
	f.wait(time.Minute)
	f.wantState(client, free)
}

func TestBruteForceKeepsFirewallAndTrialsForUsers(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 2000)
	f.logEvents(maillog.AuthFailure, 10)

	f.wait(2 * day)
	f.wantConnectionsAdmitted(client, 0)
	if f.connectToIMAP().Trials.Grants[0].Duration == 0 {
		t.Error("the connection to IMAP is revoked, want an ordinary trial")
	}

	f.wait(day)
	f.wantState(client, blocked)
}

func TestNamedServerDrainsOnce(t *testing.T) {
	f := newFixture(t)
	named := mailing{hasName: true}
	f.send(named, 2000)
	f.wantState(client, firewalled)

	f.wait(3 * day)
	f.send(named, 4000)
	f.wantState(client, free)

	f.wait(9 * time.Hour)
	f.send(named, 1100)
	f.wantState(client, firewalled)

	f.wait(6 * day)
	f.send(named, 20)
	f.wantState(client, firewalled)
}

func TestUnblockResetsAllowance(t *testing.T) {
	for from, unblocked := range map[string]string{
		client:        client + "/32",
		"198.18.0.2":  "198.18.0.0/16",
		"2001:db8::1": "2001:db8::1/128",
	} {
		f := newFixture(t)
		f.send(mailing{from: from}, 2000)
		f.applyEntry(block.Entry{Prefix: prefix(unblocked), Kind: block.Clear})
		f.step(Unblocked{prefix(unblocked)})

		f.wait(time.Minute)
		f.send(mailing{from: from}, allowance.Initial)
		f.wantState(from, free)
	}
}

func TestOutageAndOldLinesUseNoAllowance(t *testing.T) {
	f := newFixture(t)
	f.send(mailing{}, 1)
	for range 100 {
		existing := f.newName()
		f.logName(maillog.Recipient, client, existing)
		f.logName(maillog.UnknownRecipient, client, existing)

		old := maillog.Event{Kind: maillog.UnknownRecipient, Source: addr(client), Time: f.now.Add(-day), Count: 1}
		f.step(Event{&old})
	}

	if counts, _ := f.AllowanceOf(addr(client), f.now); counts.Used != 1 {
		t.Errorf("the client has used %g of its allowance, want 1", counts.Used)
	}
}

func TestPeerFirewallsWithoutReports(t *testing.T) {
	origin := newFixture(t)
	origin.send(mailing{}, 2000)
	entry := *origin.opts.Table.Decide(singleAddress(addr(client)), origin.now).By
	entry.Origin = "mx2"
	entry.Epoch = 1

	report := func(traits allowance.Traits) Input {
		return AllowanceReports{{Addr: addr(client).As16(), Update: allowance.Update{Traits: traits}}}
	}
	for name, ending := range map[string]Input{
		"established elsewhere": report(allowance.Established),
		"gateway elsewhere":     report(allowance.VerifiedName | allowance.SeveralDomains),
		"origin clear":          OriginCleared("mx2"),
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			_, err := f.opts.Table.Merge(entry, f.now)
			f.must(err)
			f.step(PeerEntries{entry})
			f.step(OriginCleared("mx3"))
			f.wantState(client, firewalled)

			f.step(ending)
			f.wantState(client, blocked)
		})
	}
}
