package dnsallow

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

// TestShipped: the networks of the largest senders hold until the DNS answers, and then its word holds, however short it is.
func TestShipped(t *testing.T) {
	for rule, text := range shipped {
		if !slices.Contains(preset, rule) || len(shippedOf(rule)) == 0 {
			t.Errorf("%s: %d networks of %d are believed", rule, len(shippedOf(rule)), len(strings.Fields(text)))
		}
	}
	answers := zone{}
	s := New(Options{Senders: Preset(), Resolver: answers, Log: slog.New(slog.DiscardHandler)})
	microsoft := netip.MustParseAddr("40.107.0.41")
	if rule, ok := s.Covers(microsoft); !ok || rule != "spf:spf.protection.outlook.com" {
		t.Errorf("before the first answer: %q", rule)
	}
	if _, kept := s.Save(); kept {
		t.Error("what is shipped is no news for the state file")
	}
	if !s.Ask(t.Context()) { // NXDOMAIN is a word
		t.Error("an answer is missing")
	}
	if _, ok := s.Covers(microsoft); !ok {
		t.Error("a broken record took the networks away")
	}
	for k, v := range newZone(t, `spf.protection.outlook.com. 300 TXT "v=spf1 ip4:192.0.2.0/24 -all"`) {
		answers[k] = v
	}
	s.Ask(t.Context())
	if _, ok := s.Covers(microsoft); ok {
		t.Error("the first answer did not replace what is shipped")
	}
}
