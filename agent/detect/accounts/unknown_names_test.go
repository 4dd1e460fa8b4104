package accounts

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestUnknownNamesAreBoundedAndExpire(t *testing.T) {
	s := newScenario(t)
	for i := range maxFailingClients + 10 {
		s.failLogin("info", fmt.Sprintf("198.18.%d.%d", i/256, i%256))
	}
	for i := range 3 * maxNamesPerClient {
		s.failLogin(fmt.Sprint("guess", i), "203.0.113.66")
	}

	if n := s.tracker.unknownNames.Len(); n != maxFailingClients {
		t.Errorf("%d clients are kept, want %d", n, maxFailingClients)
	}
	if n := s.tracker.CountUnknownNames(netip.MustParseAddr("203.0.113.66"), nil, s.now); n != maxNamesPerClient {
		t.Errorf("%d names of one client are kept, want %d", n, maxNamesPerClient)
	}

	s.tracker.Tick(s.now.Add(8 * 24 * time.Hour))
	if n := s.tracker.unknownNames.Len(); n != 0 {
		t.Errorf("after eight days, %d clients are kept, want none", n)
	}
}

func TestClientWithFewNamesPrecedesBot(t *testing.T) {
	s := newScenario(t)
	for _, name := range []string{"admin", "emil", "info"} {
		s.failLogin(name, "203.0.113.66")
	}
	s.failLogin("emil", "198.51.100.7")

	var got []string
	for _, source := range s.tracker.SourcesOfUnknownName([]LoginHash{s.tracker.HashKey("emil")}, s.now) {
		got = append(got, source.Client.Addr().String())
	}
	if want := []string{"198.51.100.7", "203.0.113.66"}; !slices.Equal(got, want) {
		t.Errorf("the sources are %q, want %q", got, want)
	}
}
