package netkey

import (
	"net/netip"
	"testing"
)

func TestCoveringReturnsNarrowestMember(t *testing.T) {
	var set PrefixSet
	for _, text := range []string{"10.0.0.0/24", "10.1.2.3/8", "10.0.0.1/32", "2001:db8::/32"} {
		prefix := netip.MustParsePrefix(text)
		if !set.Add(prefix) {
			t.Errorf("the first Add(%s) = false, want true", prefix)
		}
		if set.Add(prefix) {
			t.Errorf("the second Add(%s) = true, want false", prefix)
		}
	}
	if set.Add(netip.Prefix{}) {
		t.Error("Add of an invalid prefix = true, want false")
	}

	// An empty string stands for the zero Prefix.
	for query, member := range map[string]string{
		"10.0.0.1/32":   "10.0.0.1/32",
		"10.0.0.2/32":   "10.0.0.0/24",
		"10.0.0.0/16":   "10.0.0.0/8",
		"10.0.0.0/7":    "",
		"2001:db8::/64": "2001:db8::/32",
		"2001:db9::/64": "",
		"":              "",
	} {
		p, _ := netip.ParsePrefix(query)
		want, _ := netip.ParsePrefix(member)
		if got, ok := set.Covering(p); got != want || ok != want.IsValid() {
			t.Errorf("Covering(%s) = %s, %t, want %s", p, got, ok, want)
		}
	}
}
