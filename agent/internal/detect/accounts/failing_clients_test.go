package accounts

import (
	"fmt"
	"net/netip"
	"testing"
)

func TestFailedLoginsAreNotAttributedToNeighbor(t *testing.T) {
	s := newScenario(t)
	s.logIn("anna", "192.0.2.1")
	for _, host := range []int{7, 7, 8, 7, 8, 9, 10, 11} {
		s.failLogin("anna", fmt.Sprint("203.0.113.", host))
	}

	// Host 11 has replaced host 10, because the list was full.
	for host, want := range map[int]int{7: 3, 8: 2, 9: 1, 10: 0, 11: 1} {
		client := netip.MustParseAddr(fmt.Sprint("203.0.113.", host))
		got := 0
		for _, failed := range s.tracker.FailedLoginsFrom(client, nil, s.now) {
			got += failed.Count
		}
		if got != want {
			t.Errorf("%s has %d failed logins, want %d", client, got, want)
		}
	}
}
