package accounts

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file tests how the records of a Tracker change with time.

func (s *scenario) checkUnderAttack(want bool, when string) {
	s.Helper()
	if got := len(s.tracker.AccountsUnderAttack(s.now)) > 0; got != want {
		s.Errorf("%s, an account is under attack: %t, want %t", when, got, want)
	}
}

func TestAttackFromWrongClockIsIgnored(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")
	realTime := s.now

	s.now = realTime.Add(24 * time.Hour)
	s.bruteForce("anna", 200)
	s.checkUnderAttack(true, "while the clock is a day ahead")

	s.now = realTime
	s.checkUnderAttack(false, "after the clock has been corrected")
}

func TestLoginFromWrongClockGivesNoTrust(t *testing.T) {
	s := newScenario(t)
	realTime := s.now
	s.now = realTime.AddDate(1, 0, 0)
	s.logIn("anna", "203.0.113.7")

	s.now = realTime
	for range ticksPerSweep {
		s.advance(time.Minute)
	}
	if s.tracker.HasLoginsFrom(netip.MustParseAddr("203.0.113.7")) {
		t.Error("HasLoginsFrom after a login that is a year ahead = true, want false")
	}
}

// With 15 networks an hour, only the daily count of networks shows the attack.
func TestSlowAttackFromManyNetworksStaysActive(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")
	for i := range 400 {
		s.advance(4 * time.Minute)
		s.failLogin("anna", attackerInNetwork(i))
	}
	s.checkUnderAttack(true, "after 15 networks an hour for a day")

	s.advance(BlockDuration)
	s.checkUnderAttack(false, "an hour after the last failure")
}

func TestLinesOlderThanRetentionAreIgnored(t *testing.T) {
	s := newScenario(t)
	s.tracker.Observe(&maillog.Event{
		Kind:   maillog.AuthSuccess,
		Login:  []byte("anna"),
		Source: netip.MustParseAddr("203.0.113.7"),
		Time:   s.now.Add(-retention),
	}, s.now)
	s.checkNoAccounts()
}

func TestOldFailuresMakeRoomForNewAttack(t *testing.T) {
	s := newScenario(t)
	for i := range maxCountedOtherNames {
		event := maillog.Event{
			Kind:   maillog.AuthFailure,
			Login:  fmt.Append(nil, "old", i),
			Source: netip.MustParseAddr(attacker(i)),
			Count:  1000,
		}
		s.tracker.Observe(&event, s.now)
	}
	for range 12 {
		s.advance(time.Hour)
	}

	for _, counter := range s.tracker.failures.otherNames.Counters() {
		if counter.Weight >= 1 {
			t.Fatalf("after 12 hours, %s weighs %v, want less than one new failure", counter.Key, counter.Weight)
		}
	}
}

func TestDoubtfulNetworkIsTrustedOnItsSecondDay(t *testing.T) {
	s := newScenario(t)
	for i := range maxNewNetworksPerDay {
		s.logIn("anna", attackerInNetwork(i))
	}

	const office = "203.0.113.7"
	for day, want := range []bool{false, true} {
		s.logIn("anna", office)
		s.logIn("anna", office)
		if got := s.tracker.HasLoginsFrom(netip.MustParseAddr(office)); got != want {
			t.Errorf("HasLoginsFrom on day %d = %t, want %t", day+1, got, want)
		}
		s.advance(24 * time.Hour)
	}
}

func TestEvictedNetworkIsStillTheOwners(t *testing.T) {
	s := newScenario(t)
	const home = "203.0.113.7"
	s.logIn("anna", home)
	for i := range maxLoginNetworks {
		s.advance(3 * time.Hour) // slowly enough for every network to be trusted
		s.logIn("anna", attackerInNetwork(100+i))
	}
	if s.tracker.accounts.find("anna").findNetwork(sourceOf(netip.MustParseAddr(home))) != nil {
		t.Fatal("the first network is still listed, want it evicted")
	}

	s.bruteForce("anna", 200)
	if got, want := s.attemptsUntilBlock("anna", home), attemptLimits[trustOwnNetwork].burst; got != want {
		t.Errorf("the owner has %d attempts, want %d", got, want)
	}
}

func TestGuessersDoNotEvictOwnersFailures(t *testing.T) {
	s := newScenario(t)
	const home = "203.0.113.7"
	s.logIn("anna", home)
	s.failLogin("anna", home)
	for i := range 3 * maxFailureRecords {
		s.advance(time.Minute)
		s.failLogin("anna", attackerInNetwork(i))
	}

	failing := s.tracker.accounts.find("anna").FailingClients
	if len(failing) != maxFailureRecords {
		t.Fatalf("%d clients with failures are recorded, want %d", len(failing), maxFailureRecords)
	}
	if got := failing[0].Source.addr().String(); got != home {
		t.Errorf("the oldest record is of %s, want %s", got, home)
	}
	newest := attackerInNetwork(3*maxFailureRecords - 1)
	if got := failing[len(failing)-1].Source.addr().String(); got != newest {
		t.Errorf("the newest record is of %s, want %s", got, newest)
	}
}

func TestFailuresAfterLongGapStartNewStreak(t *testing.T) {
	s := newScenario(t)
	const home = "203.0.113.7"
	s.logIn("anna", home)
	for _, step := range []struct {
		gapDays int
		want    uint32
	}{{0, 1}, {3, 2}, {5, 1}} {
		s.advance(time.Duration(step.gapDays) * 24 * time.Hour)
		s.failLogin("anna", home)
		if got := s.tracker.accounts.find("anna").FailingClients[0].Count; got != step.want {
			t.Errorf("after a gap of %d days, the streak has %d failures, want %d", step.gapDays, got, step.want)
		}
	}
}

func TestLaterLoginShowsThatLockHasNoEffect(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.7")
	s.tracker.OpenCase(control.AccountCase{Login: "anna", Kind: control.CaseHacked, Since: s.now})
	s.tracker.RecordLock("anna", control.LockConfirmed, s.now)

	for _, want := range []string{control.LockConfirmed, control.LockUsed} {
		s.advance(sessionGraceSeconds * time.Second)
		s.logIn("anna", "203.0.113.7")
		if locks := s.lookupAccount("anna").Cases[0].Locks; len(locks) != 1 || locks[0].State != want {
			t.Errorf("the locks are %+v, want one in the state %q", locks, want)
		}
	}
}
