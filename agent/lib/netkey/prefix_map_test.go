package netkey

import (
	"iter"
	"net/netip"
	"slices"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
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

func TestPrefixMapIteratesInOrder(t *testing.T) {
	var m PrefixMap
	prefix := netip.MustParsePrefix
	if _, ok := m.Get(prefix("10.0.0.0/8")); ok || m.Len() != 0 {
		t.Errorf("the zero PrefixMap has %d prefixes, want none", m.Len())
	}
	for i, text := range []string{"10.0.0.0/8", "10.0.0.0/24", "10.0.0.1/32", "10.1.0.0/16", "192.0.2.0/24"} {
		m.Put(prefix(text), uint32(i))
	}
	m.Delete(prefix("10.1.0.0/16"))

	for _, c := range []struct {
		name string
		seq  iter.Seq2[netip.Prefix, uint32]
		want []uint32
	}{
		{"Sorted", m.Sorted, []uint32{0, 1, 2, 4}},
		{"Subnets", m.Subnets(prefix("10.0.0.0/8")), []uint32{0, 1, 2}},
		{"Supernets", m.Supernets(prefix("10.0.0.1/32")), []uint32{2, 1, 0}},
	} {
		var got []uint32
		for _, value := range c.seq {
			got = append(got, value)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s has the values %v, want %v", c.name, got, c.want)
		}
	}
}
