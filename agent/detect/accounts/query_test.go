package accounts

import (
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func loginsOf(accounts []control.Account) (logins []string) {
	for _, a := range accounts {
		logins = append(logins, a.Login)
	}
	return logins
}

func TestOnlyQueryAccountsMatchesOtherDomains(t *testing.T) {
	s := newScenario(t)
	s.logIn("info@example.org", "192.0.2.1")
	s.logIn("info@example.net", "198.51.100.1")
	s.logIn("information@example.org", "203.0.113.1")
	s.tracker.OpenCase(control.AccountCase{Login: "info", Kind: control.CaseHacked, Since: s.now})

	got := loginsOf(s.tracker.QueryAccounts("Info", s.now).Accounts)
	if want := []string{"info", "info@example.net", "info@example.org"}; !slices.Equal(got, want) {
		t.Errorf("QueryAccounts returns %q, want %q", got, want)
	}

	got = loginsOf(s.tracker.QueryLogin("Info", s.now))
	if want := []string{"info"}; !slices.Equal(got, want) {
		t.Errorf("QueryLogin returns %q, want %q", got, want)
	}
}

func TestCaseListsEachQueueIDOnce(t *testing.T) {
	s := newScenario(t)
	for _, ids := range [][]string{{"B", "A"}, {"A", "C", "C"}} {
		s.tracker.OpenCase(control.AccountCase{Login: "anna", Kind: control.CaseHacked, Since: s.now, Queue: ids})
	}

	got := s.tracker.QueryLogin("anna", s.now)[0].Cases[0].Queue
	if want := []string{"B", "A", "C"}; !slices.Equal(got, want) {
		t.Errorf("the case has the queue IDs %q, want %q", got, want)
	}
}
