package engine

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A blocked client gets trials: after a pause, two of its connections are admitted at a time, for 30 minutes. An
// accepted message or a login lifts the block. Offences use up the trial's budget of 50 points, and each 50 points
// double the pause.
//
// The tests in this file cover what a replay cannot show. Those of package replay cover the schedule.

const (
	client     = "198.18.0.1"
	day        = 24 * time.Hour
	firstPause = 15 * time.Minute // from a block to its first trial
	noHistory  = maillog.None     // the client had no event before its offences
)

// wait advances the clock, and returns the effects of the next tick.
func (f *fixture) wait(d time.Duration) Effects {
	f.now = f.now.Add(d)
	return f.step(Tick{})
}

// logEvent submits an event for a name that has not been used before.
func (f *fixture) logEvent(kind maillog.Kind, from string) Effects {
	return f.logName(kind, from, f.newName())
}

// logName submits an event for the given recipient or login name.
func (f *fixture) logName(kind maillog.Kind, from string, name uint64) Effects {
	return f.step(Event{&maillog.Event{
		Kind:          kind,
		Source:        addr(from),
		Time:          f.now,
		Count:         1,
		User:          name,
		OrigRecipient: name,
	}})
}

func (f *fixture) isBlocked(a string) bool {
	return f.opts.Table.Decide(singleAddress(addr(a)), f.now).Drop
}

// repeatUntilBlocked logs events until their source is blocked, and returns their number.
func (f *fixture) repeatUntilBlocked(kind maillog.Kind, from string) (n int) {
	for ; !f.isBlocked(from); n++ {
		if n == 1000 {
			f.t.Fatalf("1000 events of kind %s did not block %s", kind, from)
		}
		f.logEvent(kind, from)
	}
	return n
}

func smtpConnection(from string, port int) trials.Connection {
	return trials.Connection{Peer: netip.AddrPortFrom(addr(from), uint16(port)), Port: 25}
}

// nextPort returns the source port for a new connection.
func (f *fixture) nextPort() int {
	f.sourcePort = f.sourcePort%60000 + 1
	return f.sourcePort
}

// connect makes n connection attempts from different ports, and returns how many are admitted.
func (f *fixture) connect(from string, n int) (admitted int) {
	for range n {
		out := f.step(Attempt{Connection: smtpConnection(from, f.nextPort()), IsOpen: true})
		if grants := out.Trials.Grants; grants[len(grants)-1].Duration > 0 {
			admitted++
		}
	}
	return admitted
}

// wantConnectionsAdmitted tries 100 connections, and ends the test unless the given number are admitted.
func (f *fixture) wantConnectionsAdmitted(from string, want int) {
	f.t.Helper()
	if got := f.connect(from, 100); got != want {
		f.t.Fatalf("%d of 100 connections from %s are admitted, want %d", got, from, want)
	}
}

// addBlock adds a block for a day, with the prefix and cause of entry.
func (f *fixture) addBlock(entry block.Entry) {
	f.t.Helper()
	entry.Kind = block.Block
	entry.Scope = entry.Cause.Scope()
	entry.Until = f.now.Add(day)
	f.applyEntry(entry)
}

func TestOtherBlocksPreventTrials(t *testing.T) {
	for name, other := range map[string]block.Entry{
		"manual":              {Prefix: prefix("2001:db8::/64"), Cause: block.Manual},
		"manual, of a part":   {Prefix: prefix("2001:db8::2/128"), Cause: block.Manual},
		"feed":                {Prefix: prefix("2001:db8::/48"), Cause: block.Feed},
		"spamtrap of network": {Prefix: prefix("2001:db8::/56"), Cause: block.Trap},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.repeatUntilBlocked(maillog.UnknownRecipient, "2001:db8::1")
			f.addBlock(other)

			f.wait(time.Hour)
			f.wantConnectionsAdmitted("2001:db8::1", 0)
		})
	}
}

// While the filter suppresses the reports about a client, that client gets no trial, even if one is due.
func TestAttemptsAreReportedWhenOtherBlockEnds(t *testing.T) {
	for _, test := range []struct {
		name              string
		hasAutomaticBlock bool
		manualTimeLeft    time.Duration
		wantSuppression   time.Duration
	}{
		{"the manual block expires soon", true, 5 * time.Second, 5 * time.Second},
		{"the manual block may be shortened", true, day, recheckInterval},
		{"no trial can follow", false, day, firstPause / 2},
	} {
		t.Run(test.name, func(t *testing.T) {
			f := newFixture(t)
			if test.hasAutomaticBlock {
				f.repeatUntilBlocked(maillog.UnknownRecipient, client)
			}
			f.wait(firstPause)
			f.applyEntry(block.Entry{
				Prefix: prefix("198.18.0.0/24"),
				Kind:   block.Block,
				Cause:  block.Manual,
				Scope:  block.ScopeAll,
				Until:  f.now.Add(test.manualTimeLeft),
			})

			onMX := f.sendSYN(client).Trials.Offers
			onIMAP := f.connectToIMAP().Trials.Offers
			for _, offer := range []trials.Offer{onMX[0], onIMAP[0]} {
				if offer.Count != 0 || offer.Duration != test.wantSuppression {
					t.Errorf("the offer is %+v, want no reports for %s", offer, test.wantSuppression)
				}
			}
		})
	}
}

func TestStalledClientNeedsServerName(t *testing.T) {
	f := newFixture(t)
	for range 3 {
		f.step(Stall(score.Stall{Source: addr(client)}))
	}
	f.wait(firstPause)

	f.wantConnectionsAdmitted(client, 0)

	out := f.step(Attempt{Connection: smtpConnection(client, 1), HasServerName: true})
	if out.Trials.Offers[0].Count == 0 {
		t.Error("a stalled client with a mail server's name is offered no connection, want a trial")
	}

	f.step(Attempt{Connection: smtpConnection(client, 1), HasServerName: true, IsOpen: true})
	if !f.IsTrialDue(addr(client), f.now) {
		t.Error("IsTrialDue during the trial = false, want true")
	}
}

// newTrialFixture returns a fixture whose client is blocked for an offence, and whose first trial is due. Unless past
// is noHistory, the client had such an event on the day before.
func newTrialFixture(t *testing.T, past, offence maillog.Kind) *fixture {
	f := newFixture(t)
	if past != noHistory {
		f.logName(past, client, ownName)
		f.wait(day)
	}
	f.repeatUntilBlocked(offence, client)
	f.wait(firstPause)
	return f
}

// ownName is the hash of the client's account or domain.
const ownName = 1 << 40

func (f *fixture) probation() Probation {
	f.t.Helper()
	p, ok := f.ProbationOf(addr(client), f.now)
	if !ok {
		f.t.Fatal("the client is not on probation")
	}
	return p
}

// wantPause checks the time until the client's next trial.
func (f *fixture) wantPause(want time.Duration) {
	f.t.Helper()
	if got := f.probation().Next.Sub(f.now); got != want {
		f.t.Fatalf("the next trial is due in %s, want %s", got, want)
	}
}

// wantConnectionsRevoked checks how many admitted connections a step has closed.
func (f *fixture) wantConnectionsRevoked(out Effects, want int) {
	f.t.Helper()
	revoked := slices.DeleteFunc(out.Trials.Grants, func(g trials.Grant) bool { return g.Duration > 0 })
	if len(revoked) != want {
		f.t.Fatalf("the revoked connections are %v, want %d", revoked, want)
	}
}

// disconnect ends all connections that trials have admitted.
func (f *fixture) disconnect() Effects { return f.step(ConnectionsEnded(f.OpenTrialConnections())) }

// restart replaces the schedule with its saved state.
func (f *fixture) restart() {
	f.SaveTrials(func(name string, value []byte) {
		name = strings.TrimPrefix(name, allowance.KeyPrefix)
		f.saved[name] = value
		if value == nil {
			delete(f.saved, name)
		}
	})

	f.opts.Trials = trials.New(1)
	f.must(f.opts.Trials.Restore(func(name string) []byte { return f.saved[name] }))
	f.must(f.opts.Trials.Allowances.Restore(f.saved))
	f.Engine = New(f.opts)
}

func TestBudgetOfATrial(t *testing.T) {
	for _, tt := range []struct {
		what          string
		past, offence maillog.Kind
		isNameless    bool // otherwise, each offence has a new name
		want          int  // offences until the trial fails
	}{
		// In a trial, an unknown recipient costs 2.5 points.
		{what: "unknown recipients", offence: maillog.UnknownRecipient, want: 20},
		{what: "unknown recipients of a sender", past: maillog.Delivered, offence: maillog.UnknownRecipient, want: 20},

		{what: "spam", offence: maillog.SpamReject, isNameless: true, want: 5},   // 10 points
		{what: "pregreet", offence: maillog.Pregreet, isNameless: true, want: 1}, // 50 points

		// A new login name costs 15 points. An unlogged one costs the whole budget, unless the client has logged in.
		{what: "new login names", offence: maillog.AuthFailure, want: 4},
		{what: "unlogged login name", offence: maillog.AuthFailure, isNameless: true, want: 1},
		{what: "new login names after a login", past: maillog.AuthSuccess, offence: maillog.AuthFailure, want: 4},
	} {
		t.Run(tt.what, func(t *testing.T) {
			f := newTrialFixture(t, tt.past, tt.offence)
			f.connect(client, 1)

			var out Effects
			offences := 0
			for ; f.IsInTrial(addr(client), maillog.ServiceMX, f.now) && offences < 100; offences++ {
				var name uint64
				if !tt.isNameless {
					name = f.newName()
				}
				out = f.logName(tt.offence, client, name)
			}

			if offences != tt.want {
				t.Errorf("the trial ended after %d offences, want %d", offences, tt.want)
			}
			f.wantConnectionsRevoked(out, 1)
			if last := f.probation().Last; last.Outcome != trials.Failed || last.Offence != tt.offence {
				t.Errorf("the last trial is %+v, want one that failed by %s", last, tt.offence)
			}

			f.logEvent(maillog.Delivered, client) // the client was faster than the agent
			f.wantBlocked(client)
		})
	}
}

// The scorer ignores the events of an IPv6 address that is blocked without its neighbors.
func TestSingleIPv6AddressUsesUpItsBudget(t *testing.T) {
	const address = "2001:db8::1"
	f := newFixture(t)
	f.logEvent(maillog.Delivered, "2001:db8::2")
	f.repeatUntilBlocked(maillog.UnknownRecipient, address)
	f.wantNotBlocked("2001:db8::2")
	f.wait(firstPause)

	// The twentieth unknown recipient uses up the budget.
	f.connect(address, 1)
	for range 19 {
		f.logEvent(maillog.UnknownRecipient, address)
	}
	f.wantConnectionsRevoked(f.logEvent(maillog.UnknownRecipient, address), 1)
}

func TestSingleIPv6AddressPaysForItsLoginNames(t *testing.T) {
	const address = "2001:db8::1"
	f := newFixture(t)
	f.logName(maillog.AuthSuccess, address, ownName)
	f.repeatUntilBlocked(maillog.AuthFailure, address)
	f.wait(firstPause)

	f.connect(address, 1)
	for range 4 {
		f.logEvent(maillog.AuthFailure, address)
	}

	p, _ := f.ProbationOf(addr(address), f.now)
	if pause := p.Next.Sub(f.now); pause < 2*firstPause {
		t.Errorf("the pause after four new names is %s, want at least %s", pause, 2*firstPause)
	}
}

func TestOnlyRetriesOfDeferralsAreFreeInATrial(t *testing.T) {
	for _, tt := range []struct {
		event      maillog.Event
		wantPoints float64 // for 101 events
	}{
		{maillog.Event{Kind: maillog.UnknownRecipient, User: ownName, Temporary: true}, 2.5},
		{maillog.Event{Kind: maillog.UnknownRecipient, User: ownName}, 27.5},
		{maillog.Event{Kind: maillog.HeloReject, OrigRecipient: ownName, Temporary: true}, 0},
		{maillog.Event{Kind: maillog.RateLimit}, 0},
	} {
		f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
		f.connect(client, 1)

		event := tt.event
		event.Source = addr(client)
		event.Count = 1
		for range 101 {
			f.step(Event{&event})
		}

		if got := f.probation().Last.Points; got != tt.wantPoints {
			t.Errorf("%s (temporary: %t) costs %g points, want %g", event.Kind, event.Temporary, got, tt.wantPoints)
		}
	}
}

// Mail cannot lift a block for brute force. Its credit would exempt the client from feeds.
func TestMailInATrialEarnsNoCredit(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.AuthFailure)
	f.connect(client, 1)

	f.logEvent(maillog.Delivered, client)
	f.logEvent(maillog.Recipient, client)

	if f.activity(addr(client)).IsKnown() {
		t.Error("the client is known after a message in its trial, want it to stay unknown")
	}
}

func TestRapidFailuresOfAnOwnNameOpenOneCaseForADay(t *testing.T) {
	f := newFixture(t)
	event := maillog.Event{Source: addr(client), Count: 1, User: ownName, Login: []byte("nas@example.org")}
	event.Kind = maillog.AuthSuccess
	f.step(Event{&event})

	var cases []control.AccountCase
	event.Kind = maillog.AuthFailure
	for range 200 {
		cases = append(cases, f.step(Event{&event}).Cases...)
	}

	f.wantNotBlocked(client)
	if len(cases) != 1 || cases[0].Kind != control.CaseGuessed || !strings.Contains(cases[0].Text, client) {
		t.Fatalf("200 failures open the cases %+v, want one about guessing from %s", cases, client)
	}
	for _, want := range []int{1, 0} {
		f.wait(13 * time.Hour)
		if got := f.opts.Logins.OpenCases(control.CaseGuessed, time.Time{}); len(got) != want {
			t.Errorf("the open cases at %s are %+v, want %d", f.now, got, want)
		}
	}
}

func TestEndedConnectionsAreReplacedUntilThePeriodEnds(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.wantConnectionsAdmitted(client, 2)
	f.wait(20 * time.Minute)

	// Connections that end within the period are replaced.
	offers := f.disconnect().Trials.Offers
	if len(offers) == 0 || offers[0].Count == 0 {
		t.Errorf("the end of the connections leads to the offers %+v, want a new one", offers)
	}
	f.wantConnectionsAdmitted(client, 2)
	f.logEvent(maillog.UnknownRecipient, client)

	// The period ends.
	f.wantConnectionsRevoked(f.wait(10*time.Minute-time.Second), 2) // the ended ones
	f.wantConnectionsRevoked(f.wait(time.Second), 2)
	f.wantConnectionsAdmitted(client, 0)
	if got := f.probation().Last.Outcome; got != trials.Expired {
		t.Errorf("the outcome is %d, want Expired", got)
	}

	f.logEvent(maillog.Delivered, client) // a slow filter has accepted the last message
	f.wantNotBlocked(client)
}

// The SYN that the kernel reports may be the last one of its connection attempt.
func TestUnusedOfferCostsNoTrial(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	// The client gets an offer for each SYN that the kernel drops, but never connects.
	dropped := Attempt{Connection: smtpConnection(client, 61000)}
	for range 3 {
		f.wait(3 * time.Minute)
		for _, isRepeat := range []bool{false, true} {
			want := []trials.Offer{{Addr: addr(client), Count: 2, Duration: 2 * time.Minute, IsRepeat: isRepeat}}
			got := f.step(dropped).Trials.Offers
			if !slices.Equal(got, want) {
				t.Errorf("a dropped SYN gets %+v, want %+v", got, want)
			}
		}
	}
	if got := f.probation().Trials; got != 0 {
		t.Errorf("%d trials are counted, want 0", got)
	}

	out := f.logEvent(maillog.Delivered, client) // the line is read before its connection is reported
	f.wantNotBlocked(client)
	if want := []trials.Offer{{Addr: addr(client)}}; !slices.Equal(out.Trials.Offers, want) {
		t.Errorf("the lift leads to %+v, want the withdrawal %+v", out.Trials.Offers, want)
	}
}

func TestMessageInATrialIsCountedWithoutCredit(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.connect(client, 1)
	f.logEvent(maillog.Delivered, client)

	standing := f.standing(addr(client))
	if text := standing.Evidence.Describe(); !strings.Contains(text, "1 message accepted") {
		t.Errorf("the evidence is %q, want 1 message accepted", text)
	}
	if standing.HasAcceptedMail() {
		t.Error("the client has mail credit, want none")
	}
}

// A block of the network outlasts the lift of the client's own block. If it allows no trials, it ends this one.
func TestOtherBlockDuringATrialIsNotLifted(t *testing.T) {
	for cause, wantRevoked := range map[block.Cause]int{block.Manual: 1, block.Feed: 1, block.AuthBrute: 0} {
		t.Run(cause.String(), func(t *testing.T) {
			f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
			f.connect(client, 1)
			f.addBlock(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: cause})

			f.logEvent(maillog.Delivered, client)
			f.wantBlocked(client)
			f.wantConnectionsRevoked(f.wait(time.Second), wantRevoked)
		})
	}
}

func TestUnblockDuringATrialLeavesAnOfficeKnown(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.connect(client, 1)

	f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear})
	f.wantConnectionsRevoked(f.step(Unblocked{prefix(client + "/32")}), 1)

	// The office is blocked again. As a client with logins, it gets ten connections in its trial.
	f.logName(maillog.AuthFailure, client, ownName)
	f.wait(time.Second)
	f.repeatUntilBlocked(maillog.AuthFailure, client)
	f.wait(firstPause)
	f.wantConnectionsAdmitted(client, 10)
}

// At most twenty unknown clients begin a trial within 30 seconds. A known client does not have to wait.
func TestReturningClientsShareTrials(t *testing.T) {
	const unknownClients = 50
	host := func(i int) string { return fmt.Sprintf("198.18.%d.1", i) }
	knownClient := host(unknownClients)

	f := newFixture(t)
	f.logEvent(maillog.Delivered, knownClient)
	for i := range unknownClients {
		f.repeatUntilBlocked(maillog.UnknownRecipient, host(i))
	}
	f.repeatUntilBlocked(maillog.UnknownRecipient, knownClient)
	f.wait(firstPause)

	for round, want := range []int{20, 20, 10} {
		admitted := 0
		for i := range unknownClients {
			if !f.IsInTrial(addr(host(i)), maillog.ServiceMX, f.now) {
				admitted += f.connect(host(i), 1)
			}
		}

		if admitted != want {
			t.Errorf("round %d: %d unknown clients are admitted, want %d", round, admitted, want)
		}

		if round == 0 {
			f.wantConnectionsAdmitted(knownClient, 2)
		}
		f.wait(30 * time.Second)
	}
}

func TestParallelGuessesAfterLiftPostponeTrial(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.connect(client, 1)
	f.logName(maillog.AuthSuccess, client, ownName) // lifts the block
	f.wait(time.Second)

	for range 10 {
		f.logEvent(maillog.AuthFailure, client)
	}

	f.wantPause(8 * firstPause) // ten names cost 150 points, which double the pause three times
}

// A connection to port 25 may last for the whole trial. Any other is cut short, which limits password guesses.
func TestConnectionTimes(t *testing.T) {
	for _, tt := range []struct {
		service  maillog.Service
		hasLogin bool
		want     time.Duration
	}{
		{maillog.ServiceMX, false, 30 * time.Minute},
		{maillog.ServiceSubmission, false, 30 * time.Second},
		{maillog.ServiceMailbox, false, 30 * time.Second},
		{maillog.ServiceMailbox, true, 30 * time.Second},
	} {
		f := newFixture(t)
		if tt.hasLogin {
			f.logEvent(maillog.AuthSuccess, client)
		}
		f.repeatUntilBlocked(maillog.AuthFailure, client)
		f.wait(firstPause)

		attempt := Attempt{Connection: smtpConnection(client, 1), IsOpen: true}
		attempt.Service = tt.service
		got := f.step(attempt).Trials.Grants[0].Duration
		if got != tt.want {
			t.Errorf("service %d, earlier login %t: admitted for %s, want %s", tt.service, tt.hasLogin, got, tt.want)
		}
	}
}

// A client that offends again after a lift returns to its old block, with twice the pause each time.
func TestRelapseResumesTheLiftedBlock(t *testing.T) {
	for name, lift := range map[string]func(*fixture){
		"on this node": func(f *fixture) {
			f.connect(client, 1)
			f.logEvent(maillog.Delivered, client)
		},
		"on a peer": func(f *fixture) {
			entry := block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Cause: block.Dictionary, Hits: 1}
			f.applyEntry(entry)
			f.step(PeerEntries{entry})
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
			until := f.probation().Until

			for _, pause := range []time.Duration{30 * time.Minute, time.Hour} { // then its daily trial begins
				lift(f)
				f.wantNotBlocked(client)
				f.restart()
				f.wait(time.Second)

				f.repeatUntilBlocked(maillog.UnknownRecipient, client)
				if got := f.probation().Until; !got.Equal(until) {
					t.Errorf("the relapse lasts until %v, want %v", got, until)
				}
				f.wantPause(pause)
				f.wait(pause)
			}

			if got := f.standing(addr(client)).PriorBlocks; got != 1 {
				t.Errorf("%d blocks are on record, want 1", got)
			}
		})
	}
}

func TestTrialKeepsItsBudgetAcrossARestart(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.connect(client, 1)
	// One more than these would use up the budget.
	for range 19 {
		f.logEvent(maillog.UnknownRecipient, client)
	}

	f.restart()
	f.wait(time.Minute)
	f.wantConnectionsAdmitted(client, 2)
	f.wantConnectionsRevoked(f.logEvent(maillog.UnknownRecipient, client), 2)

	// A clock that is far ahead must not delete the record.
	f.restart()
	wrongClock := Clock{Now: f.now.Add(90 * day), Offset: -90 * day}
	f.Step(&wrongClock, Tick{}, new(Effects))
	f.wantPause(2 * firstPause)
}

func TestMessageAcceptedWhileTheAgentWasDownLiftsTheBlock(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.UnknownRecipient)
	f.connect(client, 1)
	accepted := &maillog.Event{Kind: maillog.Delivered, Source: addr(client), Time: f.now, Count: 1}

	f.restart()
	f.wait(3 * time.Hour)
	f.step(Event{accepted})
	f.wantNotBlocked(client)
}

func TestBlockOfClientWithLoginsMayBeLegitimate(t *testing.T) {
	for _, hasLogin := range []bool{false, true} {
		f := newFixture(t)
		if hasLogin {
			f.logEvent(maillog.AuthSuccess, client)
			f.wait(20 * day) // its credit is used up by the first failure
		}

		var out Effects
		for !f.isBlocked(client) {
			out = f.logEvent(maillog.AuthFailure, client)
		}

		if got := out.Decisions[0].MayBeLegitimate; got != hasLogin {
			t.Errorf("earlier login %t: MayBeLegitimate = %t, want %t", hasLogin, got, hasLogin)
		}
	}
}

func TestBlockOfOtherPortsDoesNotPreventLoginTrial(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.AuthFailure)
	f.addBlock(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: block.Trap})

	for service, wantTrial := range map[maillog.Service]bool{maillog.ServiceMX: false, maillog.ServiceSubmission: true} {
		attempt := Attempt{Connection: smtpConnection(client, f.nextPort())}
		attempt.Service = service
		if got := f.step(attempt).Trials.Offers[0].Count > 0; got != wantTrial {
			t.Errorf("a trial is offered for the service %v: %t, want %t", service, got, wantTrial)
		}
	}
}

// One device may use up the budget while another one is logging in.
func TestLateLoginPassesOnlyAtAddressWithLogins(t *testing.T) {
	for _, past := range []maillog.Kind{noHistory, maillog.AuthSuccess} {
		f := newTrialFixture(t, past, maillog.AuthFailure)
		f.connect(client, 2)
		f.logEvents(maillog.AuthFailure, 5)
		f.logName(maillog.AuthSuccess, client, ownName)
		f.wantBlockedIf(client, past == noHistory)
	}
}

// A device fails on IMAP, and then on an SMTP server that does not log the name.
func TestOldPasswordGetsHourlyTrials(t *testing.T) {
	f := newTrialFixture(t, noHistory, maillog.AuthFailure)
	f.logName(maillog.AuthSuccess, "198.19.0.1", ownName)
	for range 10 {
		f.wantConnectionsAdmitted(client, 2)
		f.logName(maillog.AuthFailure, client, ownName)
		f.logName(maillog.AuthFailure, client, 0)
		f.restart()
		f.wait(time.Hour)
	}
}

func TestLiftLeavesSameScoreOnIPv6(t *testing.T) {
	offencesToRelapse := func(from string) int {
		f := newFixture(t)
		f.logEvent(maillog.Delivered, from)
		f.repeatUntilBlocked(maillog.UnknownRecipient, from)
		f.wait(firstPause)
		f.connect(from, 1)
		f.logEvent(maillog.Delivered, from)
		return f.repeatUntilBlocked(maillog.UnknownRecipient, from)
	}

	if got, want := offencesToRelapse("2001:db8::1"), offencesToRelapse(client); got != want {
		t.Errorf("an IPv6 client is blocked again after %d offences, want %d as on IPv4", got, want)
	}
}
