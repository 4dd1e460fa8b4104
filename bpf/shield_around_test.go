package bpf

import (
	"net/netip"
	"testing"
	"time"
)

func TestLookupAroundFindsLongestWiderEntry(t *testing.T) {
	s := newVerdictFixture(t, nil).shield
	for _, p := range []string{"198.18.0.0/16", "198.18.0.0/24", "198.18.0.1/32", "198.18.1.0/24", "2001:db8::/64"} {
		must(t, s.Set(netip.MustParsePrefix(p), ScopeMX, time.Time{}))
	}
	must(t, s.Remove(netip.MustParsePrefix("198.18.1.0/24")))

	for inner, want := range map[string]string{
		"198.18.0.1/32":   "198.18.0.0/24",
		"198.18.1.1/32":   "198.18.0.0/16",
		"198.18.0.0/16":   "",
		"2001:db8::1/128": "2001:db8::/64",
		"2001:db8::/64":   "",
	} {
		rule, found, err := s.LookupAround(netip.MustParsePrefix(inner))
		must(t, err)
		if found != (want != "") || found && rule.Prefix.String() != want {
			t.Errorf("LookupAround(%s) = %s, %t, want %q", inner, rule.Prefix, found, want)
		}
	}
}
