package engine

import (
	"fmt"
	"net/netip"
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
		if x.step(Attempt{Connection: smtpConnection(from, x.sourcePort), IsOpen: true}).Admission.Duration > 0 {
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
		"DNSBL":               {Prefix: prefix("2001:db8::/64"), Cause: block.DNSBL, List: 7},
		"spamtrap of network": {Prefix: prefix("2001:db8::/56"), Cause: block.Trap},
	} {
		t.Run(name, func(t *testing.T) {
			x := newFixture(t)
			x.opts.Table.SetRejectingLists([]uint16{7}, x.now)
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
	if x.step(Attempt{Connection: smtpConnection(client, 1), HasServerName: true}).Admission.Offers == 0 {
		t.Error("a stalled client with a mail server's name gets no trial")
	}
}

func TestTrialConnectionIsRevokedAtFailureOrDeadline(t *testing.T) {
	x := newFixture(t)
	x.repeatUntilBlocked(maillog.UnknownRecipient, client)
	x.wait(10 * time.Minute)
	if wait := x.step(Attempt{Connection: smtpConnection(client, 1)}).Admission.Wait; wait != 5*time.Minute {
		t.Errorf("attempts are suppressed for %s, want 5m", wait)
	}
	x.wait(5 * time.Minute)
	x.wantAdmitted(client, 1)
	if got := x.log(maillog.UnknownRecipient, client).Revoked; len(got) != 1 || x.HasTrialConnection(addr(client), x.now) {
		t.Errorf("a failure revoked %v, want the one connection", got)
	}
	x.log(maillog.Delivered, client) // the client was faster than the agent
	x.wantBlocked(client, true)

	x.wait(time.Hour)
	x.wantAdmitted(client, 1)
	if early, late := x.wait(299*time.Second).Revoked, x.wait(time.Second).Revoked; len(early) != 0 || len(late) != 1 {
		t.Errorf("revoked %v before five minutes and %v after them, want none and one", early, late)
	}
}

// The SYN that the kernel reports may be the last one of its connection attempt.
func TestUnusedOfferCostsNoTrial(t *testing.T) {
	x := newFixture(t)
	x.repeatUntilBlocked(maillog.UnknownRecipient, client)
	x.wait(15 * time.Minute)
	for range 3 {
		if got := x.step(Attempt{Connection: smtpConnection(client, 61000)}).Admission; got.Offers != 1 || got.Duration != 0 {
			t.Errorf("a dropped SYN gets %+v, want one offer", got)
		}
		x.wait(3 * time.Minute)
	}
	x.wantAdmitted(client, 1)
	if out := x.log(maillog.Delivered, client); len(out.Revoked) != 1 || out.Admission == nil || out.Admission.Offers > 0 {
		t.Errorf("the lift revokes %v with the admission %+v, want the connection and no offers", out.Revoked, out.Admission)
	}
}

// A household's laptop connects while the connection of its failing phone is being closed.
func TestRevokedConnectionMayTryAgain(t *testing.T) {
	x := newFixture(t)
	x.logName(maillog.AuthSuccess, client, 1<<40)
	x.repeatUntilBlocked(maillog.AuthFailure, client)
	x.wait(15 * time.Minute)
	laptop := Attempt{Connection: smtpConnection(client, 61000), IsOpen: true}
	x.connect(client, 1)
	x.step(laptop)
	x.logName(maillog.AuthFailure, client, 1<<40)
	x.step(laptop)
	x.log(maillog.Disconnect, client)
	if !x.HasTrialConnection(addr(client), x.now) {
		t.Error("the laptop's retransmitted SYN is not admitted again")
	}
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
			admitted += x.connect(host(i), 1)
		}
		if admitted != want {
			t.Errorf("round %d: %d unknown clients are admitted, want %d", round, admitted, want)
		}
		if round == 0 {
			x.wantAdmitted(host(50), 1)
		}
		x.wait(30 * time.Second)
	}
}

func TestGuessersGainLittleFromTrials(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	const account = 1 << 40
	for _, c := range []struct {
		name                string
		hasAccount          bool
		namesPerConnection  int
		logsIn              func(trial int) bool
		maxPerDay, maxInAll int
	}{
		{"no account", false, 1, nil, 20, 20},
		{"no account, five names before the first log line", false, 5, nil, 20, 20},
		{"account, never used", true, 1, nil, 100, 200},
		{"account, four names before the first log line", true, 4, nil, 100, 200},
		{"account, used in each trial", true, 1, func(int) bool { return true }, 100, 200},
		{"account, used in every other trial", true, 1, func(n int) bool { return n%2 == 0 }, 100, 200},
	} {
		t.Run(c.name, func(t *testing.T) {
			x := newFixture(t)
			if c.hasAccount {
				x.logName(maillog.AuthSuccess, client, account)
			}
			x.repeatUntilBlocked(maillog.AuthFailure, client)
			total, trial := 0, 0
			for d := range 3 {
				names := 0
				for range 24 * 60 {
					x.wait(time.Minute)
					n := x.connect(client, 11)
					if n == 0 {
						continue
					}
					trial++
					logsIn := c.logsIn != nil && c.logsIn(trial)
					if logsIn {
						n--
					}
					for range n * c.namesPerConnection {
						x.log(maillog.AuthFailure, client)
						names++
					}
					if logsIn {
						x.logName(maillog.AuthSuccess, client, account)
						x.wantBlocked(client, false)
						names += x.repeatUntilBlocked(maillog.AuthFailure, client)
					}
				}
				total += names
				if names > c.maxPerDay {
					t.Errorf("day %d: %d new names, want at most %d", d, names, c.maxPerDay)
				}
			}
			t.Logf("%d names in %d trials", total, trial)
			if total == 0 || total > c.maxInAll {
				t.Errorf("%d new names in all, want 1 to %d", total, c.maxInAll)
			}
		})
	}
}

// The attacker delivers mail for three days, and then starts each trial with a legitimate message.
func TestKnownSenderGainsFewRecipientsFromTrials(t *testing.T) {
	x := newFixture(t)
	deliver := func() {
		x.log(maillog.Delivered, client)
		x.log(maillog.Recipient, client)
	}
	for range 15 {
		deliver()
		x.wait(5 * time.Hour)
	}
	x.repeatUntilBlocked(maillog.UnknownRecipient, client)
	guesses := 0
	for range 28 * 24 * 4 {
		x.wait(15 * time.Minute)
		if x.connect(client, 1) > 0 {
			deliver()
			guesses += x.repeatUntilBlocked(maillog.UnknownRecipient, client)
		}
	}
	t.Logf("%d recipients", guesses)
	if guesses == 0 || guesses > 500 {
		t.Errorf("the attacker tried %d recipients in four weeks, want 1 to 500", guesses)
	}
}

func TestParallelGuessesAfterLiftPostponeTrial(t *testing.T) {
	x := newFixture(t)
	x.logName(maillog.AuthSuccess, client, 1<<40)
	x.repeatUntilBlocked(maillog.AuthFailure, client)
	x.wait(15 * time.Minute)
	x.connect(client, 1)
	x.logName(maillog.AuthSuccess, client, 1<<40)
	x.repeatUntilBlocked(maillog.AuthFailure, client)
	for range 20 {
		x.log(maillog.AuthFailure, client)
	}
	x.wait(10*time.Hour - time.Second)
	x.wantAdmitted(client, 0)
	x.wait(time.Second)
	x.wantAdmitted(client, 10)
}

func TestConnectionTimes(t *testing.T) {
	for _, c := range []struct {
		service  maillog.Service
		hasLogin bool
		want     time.Duration
	}{
		{maillog.ServiceMX, false, 5 * time.Minute},
		{maillog.ServiceSubmission, false, 30 * time.Second},
		{maillog.ServiceMailbox, false, 10 * time.Second},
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
		if got := x.step(attempt).Admission.Duration; got != c.want {
			t.Errorf("service %d, earlier login %t: admitted for %s, want %s", c.service, c.hasLogin, got, c.want)
		}
	}
}

func TestLiftByPeerEndsTrialsOfUnknownClient(t *testing.T) {
	x := newFixture(t)
	lift := block.Entry{Origin: "mx2", Prefix: prefix(client + "/32"), Kind: block.Clear, Cause: block.Dictionary, Hits: 1}
	x.step(PeerEntries{lift})
	x.log(maillog.Delivered, client)
	x.repeatUntilBlocked(maillog.UnknownRecipient, client)
	x.wait(time.Hour)
	x.wantAdmitted(client, 0)

	x.step(Unblocked{lift.Prefix}) // an operator vouches for the client
	x.wantAdmitted(client, 1)
}

func TestScheduleSurvivesRestartAndWrongClock(t *testing.T) {
	x := newFixture(t)
	x.repeatUntilBlocked(maillog.UnknownRecipient, client)
	x.wait(15 * time.Minute)
	x.wantAdmitted(client, 1)
	saved := map[string][]byte{}
	x.SaveTrials(func(name string, value []byte) { saved[name] = value })
	x.opts.Trials = trials.New(1)
	if err := x.opts.Trials.Restore(func(name string) []byte { return saved[name] }); err != nil || len(saved) != 1 {
		t.Fatalf("Restore = %v with %d saved shards, want nil and 1", err, len(saved))
	}
	x.Step(&Clock{Now: x.now.Add(90 * day), Offset: -90 * day}, Tick{}, new(Effects))
	x.wait(time.Hour)
	x.wantAdmitted(client, 0)
	x.wait(5 * time.Minute) // the interrupted connection counts in full
	x.wantAdmitted(client, 1)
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
