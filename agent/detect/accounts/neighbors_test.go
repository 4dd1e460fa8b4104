package accounts

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestFailedLoginsAreNotAttributedToNeighbor(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.1")
	for _, host := range []int{7, 7, 8, 7, 8, 9, 10, 11} {
		s.failLogin("anna", fmt.Sprint("203.0.113.", host))
	}

	inAccount := map[netip.Addr]int{}
	for _, failure := range s.lookupAccount("anna").Failures {
		inAccount[failure.Source.Addr()] = failure.Times
	}
	nearUsers := s.tracker.FailingNearUsers(s.now)

	for host, want := range map[int]int{7: 3, 8: 2, 9: 1, 10: 1, 11: 1} {
		client := netip.MustParseAddr(fmt.Sprint("203.0.113.", host))
		if got := s.tracker.FailedLoginsFrom(client, nil, s.now); len(got) != 1 || got[0].Count != want {
			t.Errorf("the failed logins of %s are %+v, want %d", client, got, want)
		}
		if got := inAccount[client]; got != want {
			t.Errorf("the account shows %d failed logins from %s, want %d", got, client, want)
		}
		if got := nearUsers[netip.PrefixFrom(client, 32)]; len(got) != 1 {
			t.Errorf("the accounts that fail from %s are %q, want anna", client, got)
		}
	}
}

func TestSavedPasswordIsReportedDespiteChangingAddress(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "203.0.113.1")

	for failures := 1; failures <= savedPasswordMinFailures; failures++ {
		s.advance(30 * time.Minute)
		s.failLogin("anna", fmt.Sprint("203.0.113.", failures))

		isReported := len(s.tracker.QueryAccounts("", s.now).Accounts) > 0
		if want := failures == savedPasswordMinFailures; isReported != want {
			t.Errorf("after %d failures, the account is reported: %t, want %t", failures, isReported, want)
		}
	}
}

func TestNewLoginsOmitEarlierLoginsAndNeighbors(t *testing.T) {
	const client = "203.0.113.7"
	addr := netip.MustParseAddr(client)
	s := newScenario(t)
	s.logIn("anna", "198.51.100.1")
	s.logIn("before", client)
	s.logIn("colleague", client)
	start := s.now
	wantLogins := func(since time.Time, want ...string) {
		t.Helper()
		var got []string
		for _, login := range s.tracker.NewLoginsFrom(addr, since) {
			got = append(got, login.Login)
		}
		if !slices.Equal(got, want) {
			t.Errorf("since %v, got %q, want %q", since, got, want)
		}
	}
	if first := s.tracker.FirstFailureFrom(addr, s.now); !first.IsZero() {
		t.Errorf("the first failure is at %v, want none", first)
	}

	s.advance(time.Hour)
	s.failLogin("anna", client)
	s.advance(time.Hour)
	s.logIn("colleague", client)
	s.logIn("guessed", client)
	s.logIn("neighbor", "203.0.113.8")

	wantLogins(s.tracker.FirstFailureFrom(addr, s.now), "guessed")
	wantLogins(start.Add(-time.Minute), "guessed", "before", "colleague")
}
