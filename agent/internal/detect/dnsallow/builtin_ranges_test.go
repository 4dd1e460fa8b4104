package dnsallow

import (
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestBuiltinRangesApplyUntilFirstDNSAnswer(t *testing.T) {
	for rule, text := range builtinRanges {
		if !slices.Contains(presetRules, rule) || len(builtinRangesFor(rule)) == 0 {
			t.Errorf("%s: %d of %d networks are valid", rule, len(builtinRangesFor(rule)), len(strings.Fields(text)))
		}
	}
	answers := fakeZone{}
	s := New(Options{Senders: Preset(), Resolver: answers, Log: slog.New(slog.DiscardHandler)})
	microsoft := netip.MustParseAddr("40.107.0.41")
	if rule, ok := s.Covers(microsoft); !ok || rule != "spf:spf.protection.outlook.com" {
		t.Errorf("before the first answer: %q", rule)
	}
	if _, saved := s.Save(); saved {
		t.Error("the built-in ranges were saved to the state file")
	}
	if !s.RefreshAll(t.Context()) { // NXDOMAIN counts as an answer
		t.Error("a lookup failed temporarily")
	}
	if _, ok := s.Covers(microsoft); !ok {
		t.Error("a missing record removed the built-in ranges")
	}
	for k, v := range newZone(t, `spf.protection.outlook.com. 300 TXT "v=spf1 ip4:192.0.2.0/24 -all"`) {
		answers[k] = v
	}
	s.RefreshAll(t.Context())
	if _, ok := s.Covers(microsoft); ok {
		t.Error("the first answer did not replace the built-in ranges")
	}
}
