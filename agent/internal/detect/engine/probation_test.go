package engine

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// The tests in this file cover what a replay cannot show. Those of package replay cover the schedule.

const (
	client = "198.18.0.1"
	day    = 24 * time.Hour
)

func (f *fixture) wait(d time.Duration) Effects {
	f.now = f.now.Add(d)
	return f.step(Tick{})
}

// log submits an event for a name that has not been used before.
func (f *fixture) log(kind maillog.Kind, from string) Effects {
	return f.logName(kind, from, f.newName())
}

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

func (f *fixture) repeatUntilBlocked(kind maillog.Kind, from string) (n int) {
	for ; !f.isBlocked(from); n++ {
		if n == 1000 {
			f.t.Fatalf("1000 events of kind %s did not block %s", kind, from)
		}
		f.log(kind, from)
	}
	return n
}

func smtpConnection(from string, port int) trials.Connection {
	return trials.Connection{Peer: netip.AddrPortFrom(addr(from), uint16(port)), Port: 25}
}

// connect makes n connection attempts from different ports, and returns how many are admitted.
func (f *fixture) connect(from string, n int) (admitted int) {
	for range n {
		f.sourcePort = f.sourcePort%60000 + 1
		out := f.step(Attempt{Connection: smtpConnection(from, f.sourcePort), IsOpen: true})
		if out.Trials.Grants[0].Duration > 0 {
			admitted++
		}
	}
	return admitted
}

func (f *fixture) wantAdmitted(from string, want int) {
	f.t.Helper()
	if got := f.connect(from, 100); got != want {
		f.t.Fatalf("%d of 100 connections from %s are admitted, want %d", got, from, want)
	}
}

// apply adds a block for a day, with the prefix and cause of entry.
func (f *fixture) apply(entry block.Entry) {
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
		"points of dns.lists": {Prefix: prefix("2001:db8::/56"), Cause: block.DNSBL},
		"spamtrap of network": {Prefix: prefix("2001:db8::/56"), Cause: block.Trap},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.repeatUntilBlocked(maillog.UnknownRecipient, "2001:db8::1")
			f.apply(other)

			f.wait(time.Hour)
			f.wantAdmitted("2001:db8::1", 0)
		})
	}
}

func TestStalledClientNeedsServerName(t *testing.T) {
	f := newFixture(t)
	for range 3 {
		f.step(Stall(score.Stall{Source: addr(client)}))
	}
	f.wait(15 * time.Minute)

	f.wantAdmitted(client, 0)

	out := f.step(Attempt{Connection: smtpConnection(client, 1), HasServerName: true})
	if out.Trials.Offers[0].Count == 0 {
		t.Error("a stalled client with a mail server's name is offered no connection, want a trial")
	}
}

// newTrialFixture returns a fixture whose client is blocked for an offence, and whose first trial is due. Unless past
// is maillog.None, the client had such an event on the day before.
func newTrialFixture(t *testing.T, past, offence maillog.Kind) *fixture {
	f := newFixture(t)
	if past != maillog.None {
		f.logName(past, client, ownName)
		f.wait(day)
	}
	f.repeatUntilBlocked(offence, client)
	f.wait(15 * time.Minute)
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

func (f *fixture) wantPause(want time.Duration) {
	f.t.Helper()
	if got := f.probation().Next.Sub(f.now); got != want {
		f.t.Fatalf("the next trial is due in %s, want %s", got, want)
	}
}

func (f *fixture) wantRevoked(out Effects, want int) {
	f.t.Helper()
	revoked := slices.DeleteFunc(out.Trials.Grants, func(g trials.Grant) bool { return g.Duration > 0 })
	if len(revoked) != want {
		f.t.Fatalf("the revoked connections are %v, want %d", revoked, want)
	}
}

func (f *fixture) disconnect() Effects { return f.step(ConnectionsEnded(f.OpenTrialConnections())) }

// restart replaces the schedule with its saved state.
func (f *fixture) restart() {
	saved := map[string][]byte{}
	f.SaveTrials(func(name string, value []byte) { saved[name] = value })
	f.opts.Trials = trials.New(1)
	f.must(f.opts.Trials.Restore(func(name string) []byte { return saved[name] }))
	f.checksRecipients = false
}

func TestBudgetOfATrial(t *testing.T) {
	const newName = math.MaxUint64
	for _, tt := range []struct {
		what          string
		past, offence maillog.Kind
		name          uint64
		want          int // offences until the trial fails
	}{
		{"unknown recipients", maillog.None, maillog.UnknownRecipient, newName, 20},
		{"unknown recipients of a known sender", maillog.Delivered, maillog.UnknownRecipient, newName, 20},
		{"spam", maillog.None, maillog.SpamReject, 0, 5},
		{"pregreet", maillog.None, maillog.Pregreet, 0, 1},
		{"new login name", maillog.None, maillog.AuthFailure, newName, 1},
		{"unlogged login name", maillog.None, maillog.AuthFailure, 0, 1},
		{"new login names after a login", maillog.AuthSuccess, maillog.AuthFailure, newName, 4},
	} {
		t.Run(tt.what, func(t *testing.T) {
			f := newTrialFixture(t, tt.past, tt.offence)
			f.connect(client, 1)

			var out Effects
			offences := 0
			for ; f.IsInTrial(addr(client), f.now) && offences < 100; offences++ {
				if tt.name == newName {
					out = f.log(tt.offence, client)
				} else {
					out = f.logName(tt.offence, client, tt.name)
				}
			}

			if offences != tt.want {
				t.Errorf("the trial ended after %d offences, want %d", offences, tt.want)
			}
			f.wantRevoked(out, 1)
			if last := f.probation().Last; last.Outcome != trials.Failed || last.Offence != tt.offence {
				t.Errorf("the last trial is %+v, want one that failed by %s", last, tt.offence)
			}

			f.log(maillog.Delivered, client) // the client was faster than the agent
			f.wantBlocked(client, true)
		})
	}
}

// The scorer ignores the events of an IPv6 address that is blocked without its neighbors.
func TestSingleIPv6AddressUsesUpItsBudget(t *testing.T) {
	const address = "2001:db8::1"
	f := newFixture(t)
	f.log(maillog.Delivered, "2001:db8::2")
	f.repeatUntilBlocked(maillog.UnknownRecipient, address)
	f.wantBlocked("2001:db8::2", false)
	f.wait(15 * time.Minute)

	f.connect(address, 1)
	for range 19 {
		f.log(maillog.UnknownRecipient, address)
	}
	f.wantRevoked(f.log(maillog.UnknownRecipient, address), 1)
}

func TestEndedConnectionsAreReplacedUntilThePeriodEnds(t *testing.T) {
	f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	f.wantAdmitted(client, 2)
	f.wait(20 * time.Minute)

	// Connections that end within the period are replaced.
	offers := f.disconnect().Trials.Offers
	if len(offers) == 0 || offers[0].Count == 0 {
		t.Errorf("the end of the connections leads to the offers %+v, want a new one", offers)
	}
	f.wantAdmitted(client, 2)
	f.log(maillog.UnknownRecipient, client)

	// The period ends.
	f.wantRevoked(f.wait(10*time.Minute-time.Second), 2) // the ended ones
	f.wantRevoked(f.wait(time.Second), 2)
	f.wantAdmitted(client, 0)
	if got := f.probation().Last.Outcome; got != trials.Expired {
		t.Errorf("the outcome is %d, want Expired", got)
	}

	f.log(maillog.Delivered, client) // a slow filter has accepted the last message
	f.wantBlocked(client, false)
}

// The SYN that the kernel reports may be the last one of its connection attempt.
func TestUnusedOfferCostsNoTrial(t *testing.T) {
	f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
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

	out := f.log(maillog.Delivered, client) // the line is read before its connection is reported
	f.wantBlocked(client, false)
	if want := []trials.Offer{{Addr: addr(client)}}; !slices.Equal(out.Trials.Offers, want) {
		t.Errorf("the lift leads to %+v, want the withdrawal %+v", out.Trials.Offers, want)
	}
}

func TestMessageInATrialIsCountedWithoutCredit(t *testing.T) {
	f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	f.connect(client, 1)
	f.log(maillog.Delivered, client)

	standing := f.standing(addr(client))
	if text := standing.Evidence.Describe(); !strings.Contains(text, "1 message accepted") {
		t.Errorf("the evidence is %q, want 1 message accepted", text)
	}
	if standing.HasAcceptedMail() {
		t.Error("the client has mail credit, want none")
	}
}

func TestOtherBlockDuringATrialIsNotLifted(t *testing.T) {
	for cause, wantRevoked := range map[block.Cause]int{block.Manual: 1, block.Feed: 1, block.AuthBrute: 0} {
		t.Run(cause.String(), func(t *testing.T) {
			f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
			f.connect(client, 1)
			f.apply(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: cause})

			f.log(maillog.Delivered, client)
			f.wantBlocked(client, true)
			f.wantRevoked(f.wait(time.Second), wantRevoked)
		})
	}
}

func TestUnblockDuringATrialLeavesAnOfficeKnown(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.connect(client, 1)

	f.applyEntry(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear})
	f.wantRevoked(f.step(Unblocked{prefix(client + "/32")}), 1)

	f.logName(maillog.AuthFailure, client, ownName)
	f.wait(time.Second)
	f.repeatUntilBlocked(maillog.AuthFailure, client)
	f.wait(15 * time.Minute)
	f.wantAdmitted(client, 10)
}

func TestReturningClientsShareTrials(t *testing.T) {
	f := newFixture(t)
	host := func(i int) string { return fmt.Sprintf("198.18.%d.1", i) }
	f.log(maillog.Delivered, host(50))
	for i := range 51 {
		f.repeatUntilBlocked(maillog.UnknownRecipient, host(i))
	}
	f.wait(15 * time.Minute)

	for round, want := range []int{20, 20, 10} {
		admitted := 0
		for i := range 50 {
			if !f.IsInTrial(addr(host(i)), f.now) {
				admitted += f.connect(host(i), 1)
			}
		}

		if admitted != want {
			t.Errorf("round %d: %d unknown clients are admitted, want %d", round, admitted, want)
		}

		if round == 0 {
			f.wantAdmitted(host(50), 2)
		}
		f.wait(30 * time.Second)
	}
}

func TestParallelGuessesAfterLiftPostponeTrial(t *testing.T) {
	f := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	f.connect(client, 1)
	f.logName(maillog.AuthSuccess, client, ownName)
	f.wait(time.Second)
	for range 10 {
		f.log(maillog.AuthFailure, client)
	}
	f.wantPause(2 * time.Hour) // 150 points
}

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
			f.log(maillog.AuthSuccess, client)
		}
		f.repeatUntilBlocked(maillog.AuthFailure, client)
		f.wait(15 * time.Minute)

		attempt := Attempt{Connection: smtpConnection(client, 1), IsOpen: true}
		attempt.Service = tt.service
		got := f.step(attempt).Trials.Grants[0].Duration
		if got != tt.want {
			t.Errorf("service %d, earlier login %t: admitted for %s, want %s", tt.service, tt.hasLogin, got, tt.want)
		}
	}
}

func TestRelapseResumesTheLiftedBlock(t *testing.T) {
	for name, lift := range map[string]func(*fixture){
		"on this node": func(f *fixture) {
			f.connect(client, 1)
			f.log(maillog.Delivered, client)
		},
		"on a peer": func(f *fixture) {
			entry := block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Cause: block.Dictionary, Hits: 1}
			f.applyEntry(entry)
			f.step(PeerEntries{entry})
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
			until := f.probation().Until

			for _, pause := range []time.Duration{30 * time.Minute, time.Hour, 2 * time.Hour} {
				lift(f)
				f.wantBlocked(client, false)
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
	f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	f.connect(client, 1)
	for range 19 {
		f.log(maillog.UnknownRecipient, client)
	}

	f.restart()
	f.wait(time.Minute)
	f.wantAdmitted(client, 2)
	f.wantRevoked(f.log(maillog.UnknownRecipient, client), 2)

	f.restart()
	f.Step(&Clock{Now: f.now.Add(90 * day), Offset: -90 * day}, Tick{}, new(Effects)) // a wrong clock deletes nothing
	f.wantPause(30 * time.Minute)
}

func TestMessageAcceptedWhileTheAgentWasDownLiftsTheBlock(t *testing.T) {
	f := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	f.connect(client, 1)
	accepted := &maillog.Event{Kind: maillog.Delivered, Source: addr(client), Time: f.now, Count: 1}

	f.restart()
	f.wait(3 * time.Hour)
	f.step(Event{accepted})
	f.wantBlocked(client, false)
}

func TestBlockOfClientWithLoginsMayBeLegitimate(t *testing.T) {
	for _, hasLogin := range []bool{false, true} {
		f := newFixture(t)
		if hasLogin {
			f.log(maillog.AuthSuccess, client)
			f.wait(20 * day) // its credit is used up by the first failure
		}

		var out Effects
		for !f.isBlocked(client) {
			out = f.log(maillog.AuthFailure, client)
		}

		if got := out.Decisions[0].MayBeLegitimate; got != hasLogin {
			t.Errorf("earlier login %t: MayBeLegitimate = %t, want %t", hasLogin, got, hasLogin)
		}
	}
}
