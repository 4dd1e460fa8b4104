package dnsbl

import (
	"math"
	"slices"
	"strings"
	"testing"
)

// Each preset has a unique number, from which its name and delisting page can be found again.
func TestPresetsAreFoundByNumber(t *testing.T) {
	for _, zone := range Presets() {
		n := ListNumber(zone)
		name, page, ok := ListByNumber(n)
		i := slices.IndexFunc(presets, func(l List) bool { return l.Zone == zone })
		if zone == "zen.dq.spamhaus.net" {
			zone = "zen.spamhaus.org" // both zones serve the same list
		}

		if n == 0 || n >= firstHashedNumber || !ok {
			t.Errorf("%s has number %d, want that of a preset: append it to zonesByNumber", zone, n)
		}
		if name != zone || page != presets[i].DelistURL {
			t.Errorf("ListByNumber(%d) = %q, %q, want %q, %q", n, name, page, zone, presets[i].DelistURL)
		}
	}
}

// The numbers are stored and sent to peers, so they must never change. A list that is no preset has a hash of its zone.
func TestListNumbersAreStable(t *testing.T) {
	for zone, want := range map[string]uint16{
		"zen.spamhaus.org":               1,
		"ZEN.spamhaus.org.":              1,
		"somekey123.zen.dq.spamhaus.net": 1,
		"authbl.dq.spamhaus.net":         13,
		"pbl.spamhaus.org":               14,
		"dnsbl.example.org":              0xd8b2,
		"Dnsbl.Example.org.":             0xd8b2,
	} {
		if n := ListNumber(zone); n != want {
			t.Errorf("%s has number %#x, want %#x", zone, n, want)
		}
	}
}

func TestOtherNumbersNameNoList(t *testing.T) {
	afterLastPreset := uint16(len(zonesByNumber))
	for _, n := range []uint16{0, afterLastPreset, 255, firstHashedNumber, math.MaxUint16} {
		if name, page, ok := ListByNumber(n); name != "" || page != "" || ok {
			t.Errorf("ListByNumber(%d) = %q, %q, %t, want no list", n, name, page, ok)
		}
	}
}

func TestPublisherSiteHasTheDelistingPage(t *testing.T) {
	for _, list := range presets {
		if list.DelistURL == "" {
			continue
		}
		if _, site := Publisher(list.Zone); site == "" || !strings.HasPrefix(list.DelistURL, site) {
			t.Errorf("Publisher(%q) has the site %q, want that of %s", list.Zone, site, list.DelistURL)
		}
	}
}
