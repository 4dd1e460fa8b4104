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

const client, day = "198.18.0.1", 24 * time.Hour

func (x *fixture) wait(d time.Duration) Effects {
	x.now = x.now.Add(d)
	return x.step(Tick{})
}

// log submits an event for a name that has not been used before.
func (x *fixture) log(kind maillog.Kind, from string) Effects {
	x.recipients += 0x9e3779b97f4a7c15
	return x.logName(kind, from, x.recipients)
}

func (x *fixture) logName(kind maillog.Kind, from string, name uint64) Effects {
	return x.step(Event{&maillog.Event{Kind: kind, Source: addr(from), Time: x.now, Count: 1, User: name, OrigRecipient: name}})
}

func (x *fixture) isBlocked(a string) bool {
	return x.opts.Table.Decide(singleAddress(addr(a)), x.now).Drop
}

func (x *fixture) repeatUntilBlocked(kind maillog.Kind, from string) (n int) {
	for ; !x.isBlocked(from); n++ {
		if n == 1000 {
			x.t.Fatalf("1000 events of kind %s did not block %s", kind, from)
		}
		x.log(kind, from)
	}
	return n
}

func smtpConnection(from string, port int) trials.Connection {
	return trials.Connection{Peer: netip.AddrPortFrom(addr(from), uint16(port)), Port: 25}
}

// connect makes n connection attempts from different ports, and returns how many are admitted.
func (x *fixture) connect(from string, n int) (admitted int) {
	for range n {
		x.sourcePort = x.sourcePort%60000 + 1
		if x.step(Attempt{Connection: smtpConnection(from, x.sourcePort), IsOpen: true}).Trials.Grants[0].Duration > 0 {
			admitted++
		}
	}
	return admitted
}

func (x *fixture) wantAdmitted(from string, want int) {
	x.t.Helper()
	if got := x.connect(from, 100); got != want {
		x.t.Fatalf("%d of 100 connections from %s are admitted, want %d", got, from, want)
	}
}

func (x *fixture) apply(e block.Entry) {
	x.t.Helper()
	e.Kind, e.Scope, e.Until = block.Block, e.Cause.Scope(), x.now.Add(day)
	if _, err := x.opts.Table.Apply(e, x.now); err != nil {
		x.t.Fatal(err)
	}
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
			x := newFixture(t)
			x.repeatUntilBlocked(maillog.UnknownRecipient, "2001:db8::1")
			x.apply(other)
			x.wait(time.Hour)
			x.wantAdmitted("2001:db8::1", 0)
		})
	}
}

func TestStalledClientNeedsServerName(t *testing.T) {
	x := newFixture(t)
	for range 3 {
		x.step(Stall(score.Stall{Source: addr(client)}))
	}
	x.wait(15 * time.Minute)
	x.wantAdmitted(client, 0)
	if x.step(Attempt{Connection: smtpConnection(client, 1), HasServerName: true}).Trials.Offers[0].Count == 0 {
		t.Error("a stalled client with a mail server's name gets no trial")
	}
}

// newTrialFixture returns a fixture whose client is blocked for an offence, and whose first trial is due. Unless past
// is maillog.None, the client had such an event on the day before.
func newTrialFixture(t *testing.T, past, offence maillog.Kind) *fixture {
	x := newFixture(t)
	if past != maillog.None {
		x.logName(past, client, ownName)
		x.wait(day)
	}
	x.repeatUntilBlocked(offence, client)
	x.wait(15 * time.Minute)
	return x
}

// ownName is the hash of the client's account or domain.
const ownName = 1 << 40

func (x *fixture) probation() Probation {
	x.t.Helper()
	p, ok := x.ProbationOf(addr(client), x.now)
	if !ok {
		x.t.Fatal("the client is not on probation")
	}
	return p
}

func (x *fixture) wantPause(want time.Duration) {
	x.t.Helper()
	if got := x.probation().Next.Sub(x.now); got != want {
		x.t.Fatalf("the next trial is due in %s, want %s", got, want)
	}
}

func (x *fixture) wantRevoked(out Effects, want int) {
	x.t.Helper()
	revoked := slices.DeleteFunc(out.Trials.Grants, func(g trials.Grant) bool { return g.Duration > 0 })
	if len(revoked) != want {
		x.t.Fatalf("the revoked connections are %v, want %d", revoked, want)
	}
}

func (x *fixture) disconnect() Effects { return x.step(ConnectionsEnded(x.OpenTrialConnections())) }

// restart replaces the schedule with its saved state.
func (x *fixture) restart() {
	saved := map[string][]byte{}
	x.SaveTrials(func(name string, value []byte) { saved[name] = value })
	x.opts.Trials = trials.New(1)
	x.must(x.opts.Trials.Restore(func(name string) []byte { return saved[name] }))
	x.checksRecipients = false
}

func TestBudgetOfATrial(t *testing.T) {
	const newName = math.MaxUint64
	for _, c := range []struct {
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
		t.Run(c.what, func(t *testing.T) {
			x := newTrialFixture(t, c.past, c.offence)
			x.connect(client, 1)

			var out Effects
			offences := 0
			for ; x.IsInTrial(addr(client), x.now) && offences < 100; offences++ {
				if c.name == newName {
					out = x.log(c.offence, client)
				} else {
					out = x.logName(c.offence, client, c.name)
				}
			}
			if offences != c.want {
				t.Errorf("the trial ended after %d offences, want %d", offences, c.want)
			}
			x.wantRevoked(out, 1)
			if last := x.probation().Last; last.Outcome != trials.Failed || last.Offence != c.offence {
				t.Errorf("the last trial is %+v, want one that failed by %s", last, c.offence)
			}

			x.log(maillog.Delivered, client) // the client was faster than the agent
			x.wantBlocked(client, true)
		})
	}
}

// The scorer ignores the events of an IPv6 address that is blocked without its neighbors.
func TestSingleIPv6AddressUsesUpItsBudget(t *testing.T) {
	const address = "2001:db8::1"
	x := newFixture(t)
	x.log(maillog.Delivered, "2001:db8::2")
	x.repeatUntilBlocked(maillog.UnknownRecipient, address)
	x.wantBlocked("2001:db8::2", false)
	x.wait(15 * time.Minute)

	x.connect(address, 1)
	for range 19 {
		x.log(maillog.UnknownRecipient, address)
	}
	x.wantRevoked(x.log(maillog.UnknownRecipient, address), 1)
}

func TestEndedConnectionsAreReplacedUntilThePeriodEnds(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	x.wantAdmitted(client, 2)
	x.wait(20 * time.Minute)
	if offers := x.disconnect().Trials.Offers; len(offers) == 0 || offers[0].Count == 0 {
		t.Errorf("the end of the connections leads to the offers %+v, want a new one", offers)
	}
	x.wantAdmitted(client, 2)
	x.log(maillog.UnknownRecipient, client)

	x.wantRevoked(x.wait(10*time.Minute-time.Second), 2) // the ended ones
	x.wantRevoked(x.wait(time.Second), 2)
	x.wantAdmitted(client, 0)
	if got := x.probation().Last.Outcome; got != trials.Expired {
		t.Errorf("the outcome is %d, want Expired", got)
	}

	x.log(maillog.Delivered, client) // a slow filter has accepted the last message
	x.wantBlocked(client, false)
}

// The SYN that the kernel reports may be the last one of its connection attempt.
func TestUnusedOfferCostsNoTrial(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	dropped := Attempt{Connection: smtpConnection(client, 61000)}
	for range 3 {
		x.wait(3 * time.Minute)
		for _, isRepeat := range []bool{false, true} {
			want := []trials.Offer{{Addr: addr(client), Count: 2, Duration: 2 * time.Minute, IsRepeat: isRepeat}}
			if got := x.step(dropped).Trials.Offers; !slices.Equal(got, want) {
				t.Errorf("a dropped SYN gets %+v, want %+v", got, want)
			}
		}
	}
	if got := x.probation().Trials; got != 0 {
		t.Errorf("%d trials are counted, want 0", got)
	}

	out := x.log(maillog.Delivered, client) // the line is read before its connection is reported
	x.wantBlocked(client, false)
	if want := []trials.Offer{{Addr: addr(client)}}; !slices.Equal(out.Trials.Offers, want) {
		t.Errorf("the lift leads to %+v, want the withdrawal %+v", out.Trials.Offers, want)
	}
}

func TestMessageInATrialIsCountedWithoutCredit(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	x.connect(client, 1)
	x.log(maillog.Delivered, client)

	standing := x.standing(addr(client))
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
			x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
			x.connect(client, 1)
			x.apply(block.Entry{Prefix: prefix("198.18.0.0/24"), Cause: cause})

			x.log(maillog.Delivered, client)
			x.wantBlocked(client, true)
			x.wantRevoked(x.wait(time.Second), wantRevoked)
		})
	}
}

func TestUnblockDuringATrialLeavesAnOfficeKnown(t *testing.T) {
	x := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	x.connect(client, 1)
	_, err := x.opts.Table.Apply(block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear}, x.now)
	x.must(err)
	x.wantRevoked(x.step(Unblocked{prefix(client + "/32")}), 1)

	x.logName(maillog.AuthFailure, client, ownName)
	x.wait(time.Second)
	x.repeatUntilBlocked(maillog.AuthFailure, client)
	x.wait(15 * time.Minute)
	x.wantAdmitted(client, 10)
}

func TestReturningClientsShareTrials(t *testing.T) {
	x := newFixture(t)
	host := func(i int) string { return fmt.Sprintf("198.18.%d.1", i) }
	x.log(maillog.Delivered, host(50))
	for i := range 51 {
		x.repeatUntilBlocked(maillog.UnknownRecipient, host(i))
	}
	x.wait(15 * time.Minute)
	for round, want := range []int{20, 20, 10} {
		admitted := 0
		for i := range 50 {
			if !x.IsInTrial(addr(host(i)), x.now) {
				admitted += x.connect(host(i), 1)
			}
		}
		if admitted != want {
			t.Errorf("round %d: %d unknown clients are admitted, want %d", round, admitted, want)
		}
		if round == 0 {
			x.wantAdmitted(host(50), 2)
		}
		x.wait(30 * time.Second)
	}
}

func TestParallelGuessesAfterLiftPostponeTrial(t *testing.T) {
	x := newTrialFixture(t, maillog.AuthSuccess, maillog.AuthFailure)
	x.connect(client, 1)
	x.logName(maillog.AuthSuccess, client, ownName)
	x.wait(time.Second)
	for range 10 {
		x.log(maillog.AuthFailure, client)
	}
	x.wantPause(2 * time.Hour) // 150 points
}

func TestConnectionTimes(t *testing.T) {
	for _, c := range []struct {
		service  maillog.Service
		hasLogin bool
		want     time.Duration
	}{
		{maillog.ServiceMX, false, 30 * time.Minute},
		{maillog.ServiceSubmission, false, 30 * time.Second},
		{maillog.ServiceMailbox, false, 30 * time.Second},
		{maillog.ServiceMailbox, true, 30 * time.Second},
	} {
		x := newFixture(t)
		if c.hasLogin {
			x.log(maillog.AuthSuccess, client)
		}
		x.repeatUntilBlocked(maillog.AuthFailure, client)
		x.wait(15 * time.Minute)
		attempt := Attempt{Connection: smtpConnection(client, 1), IsOpen: true}
		attempt.Service = c.service
		if got := x.step(attempt).Trials.Grants[0].Duration; got != c.want {
			t.Errorf("service %d, earlier login %t: admitted for %s, want %s", c.service, c.hasLogin, got, c.want)
		}
	}
}

func TestRelapseResumesTheLiftedBlock(t *testing.T) {
	for name, lift := range map[string]func(*fixture){
		"on this node": func(x *fixture) {
			x.connect(client, 1)
			x.log(maillog.Delivered, client)
		},
		"on a peer": func(x *fixture) {
			entry := block.Entry{Prefix: prefix(client + "/32"), Kind: block.Clear, Cause: block.Dictionary, Hits: 1}
			_, err := x.opts.Table.Apply(entry, x.now)
			x.must(err)
			x.step(PeerEntries{entry})
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
			until := x.probation().Until
			for _, pause := range []time.Duration{30 * time.Minute, time.Hour, 2 * time.Hour} {
				lift(x)
				x.wantBlocked(client, false)
				x.restart()
				x.wait(time.Second)

				x.repeatUntilBlocked(maillog.UnknownRecipient, client)
				if got := x.probation().Until; !got.Equal(until) {
					t.Errorf("the relapse lasts until %v, want %v", got, until)
				}
				x.wantPause(pause)
				x.wait(pause)
			}
			if got := x.standing(addr(client)).PriorBlocks; got != 1 {
				t.Errorf("%d blocks are on record, want 1", got)
			}
		})
	}
}

func TestTrialKeepsItsBudgetAcrossARestart(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	x.connect(client, 1)
	for range 19 {
		x.log(maillog.UnknownRecipient, client)
	}

	x.restart()
	x.wait(time.Minute)
	x.wantAdmitted(client, 2)
	x.wantRevoked(x.log(maillog.UnknownRecipient, client), 2)

	x.restart()
	x.Step(&Clock{Now: x.now.Add(90 * day), Offset: -90 * day}, Tick{}, new(Effects)) // a wrong clock deletes nothing
	x.wantPause(30 * time.Minute)
}

func TestMessageAcceptedWhileTheAgentWasDownLiftsTheBlock(t *testing.T) {
	x := newTrialFixture(t, maillog.None, maillog.UnknownRecipient)
	x.connect(client, 1)
	accepted := &maillog.Event{Kind: maillog.Delivered, Source: addr(client), Time: x.now, Count: 1}

	x.restart()
	x.wait(3 * time.Hour)
	x.step(Event{accepted})
	x.wantBlocked(client, false)
}

func TestBlockOfClientWithLoginsMayBeLegitimate(t *testing.T) {
	for _, hasLogin := range []bool{false, true} {
		x := newFixture(t)
		if hasLogin {
			x.log(maillog.AuthSuccess, client)
			x.wait(20 * day) // its credit is used up by the first failure
		}
		var out Effects
		for !x.isBlocked(client) {
			out = x.log(maillog.AuthFailure, client)
		}
		if got := out.Decisions[0].MayBeLegitimate; got != hasLogin {
			t.Errorf("earlier login: %t, but MayBeLegitimate = %t", hasLogin, got)
		}
	}
}
