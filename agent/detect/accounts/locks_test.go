package accounts

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

func (s *scenario) compromise(login string) {
	s.tracker.OpenCase(control.AccountCase{Login: login, Kind: control.CaseHacked, Since: s.now})
}

func (s *scenario) wantLock(when, login, want string) {
	s.Helper()
	if cases := s.lookupAccount(login).Cases; len(cases) != 1 || cases[0].LockState() != want {
		s.Fatalf("%s: cases of %s = %+v, want one with the lock state %q", when, login, cases, want)
	}
}

func TestCaseStaysUntilAccountIsUnlocked(t *testing.T) {
	states := []string{control.LockConfirmed, control.LockUnconfirmed, control.LockFailed, control.LockUsed}
	for _, state := range states {
		s := newScenario(t)
		s.compromise("anna")
		s.tracker.RecordLock("anna", state, s.now)

		for i := range maxCases {
			s.compromise(fmt.Sprint("user", i))
		}
		s.wantLock("with a full list", "anna", state)

		s.advance(2 * retention)
		s.wantLock("after the retention period", "anna", state)

		s.tracker.CloseCase("anna", control.CaseHacked)
		s.advance(time.Minute)
		s.tracker.RecordUnlock("anna", false, s.now)
		s.advance(2 * retention)
		s.wantLock("after a failed unlock", "anna", control.LockUnlockFailed)

		s.tracker.RecordUnlock("anna", true, s.now)
		s.advance(time.Minute)
		if got := s.tracker.cases; len(got) != 0 {
			t.Errorf("cases after the unlock = %+v, want none", got)
		}
	}
}
