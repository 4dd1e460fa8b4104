package dnslist

import (
	"slices"
	"testing"
)

// TestListNumbers: each preset has a number of its own, which never changes, and every list has the same number on all hosts.
func TestListNumbers(t *testing.T) {
	for _, zone := range Presets() {
		n := ListNumber(zone)
		name, page, ok := ListByNumber(n)
		i := slices.IndexFunc(presets, func(l List) bool { return l.Zone == zone })
		if zone == "zen.dq.spamhaus.net" {
			zone = "zen.spamhaus.org" // the same list
		}
		if n == 0 || n >= firstHashed || !ok || name != zone || page != presets[i].page {
			t.Errorf("%s has number %d, which is %q with the page %q: append it to the numbers", zone, n, name, page)
		}
	}
	for zone, want := range map[string]uint16{
		"zen.spamhaus.org": 1, "ZEN.spamhaus.org.": 1, "authbl.dq.spamhaus.net": 13, "pbl.spamhaus.org": 14, "somekey123.zen.dq.spamhaus.net": 1,
		"dnsbl.example.org": 0xd8b2, "Dnsbl.Example.org.": 0xd8b2,
	} {
		if n := ListNumber(zone); n != want {
			t.Errorf("%s has number %#x, want %#x", zone, n, want)
		}
	}
	for _, n := range []uint16{0, uint16(len(numbered)), 255, firstHashed, 1<<16 - 1} {
		if name, page, ok := ListByNumber(n); name != "" || page != "" || ok {
			t.Errorf("%d is %q", n, name)
		}
	}
}
