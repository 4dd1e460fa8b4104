package dnsallow

import (
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestBuiltinRangesBelongToBuiltinRules(t *testing.T) {
	for rule := range builtinRanges {
		if !slices.Contains(config.BuiltinDNSAllows(), config.DNSAllow{Rule: rule, Preset: true}) {
			t.Errorf("%s has built-in ranges, but is not a built-in rule", rule)
		}
		if len(builtinRangesFor(rule)) == 0 {
			t.Errorf("builtinRangesFor(%s) is empty, want valid networks", rule)
		}
	}
}

// A large provider is allowlisted from the first start on, until its SPF record replaces the built-in ranges.
func TestBuiltinRangesApplyUntilFirstDNSAnswer(t *testing.T) {
	answers := fakeZone{}
	s := New(Options{Senders: config.BuiltinDNSAllows(), Resolver: answers, Log: slog.New(slog.DiscardHandler)})
	microsoft := netip.MustParseAddr("40.107.0.41")
	if rule, ok := s.Covers(microsoft); !ok || rule != "spf:spf.protection.outlook.com" {
		t.Errorf("Covers(%s) before the first answer = %q, %t; want the rule for Outlook", microsoft, rule, ok)
	}
	if _, saved := s.Save(); saved {
		t.Error("the built-in ranges were saved to the state file")
	}

	// The zone is empty, so every lookup returns NXDOMAIN.
	answered := s.RefreshAll(t.Context())
	if !answered {
		t.Error("RefreshAll() = false, want true because NXDOMAIN is an answer")
	}
	if _, ok := s.Covers(microsoft); !ok {
		t.Error("a missing record removed the built-in ranges")
	}

	maps.Copy(answers, newZone(t, `spf.protection.outlook.com. 300 TXT "v=spf1 ip4:192.0.2.0/24 -all"`))
	s.RefreshAll(t.Context())
	if _, ok := s.Covers(microsoft); ok {
		t.Error("the first answer did not replace the built-in ranges")
	}
}

// Providers forward mail from some ranges that their SPF records omit. Those ranges stay when a record is fetched.
func TestForwardingRangesOutlastDNSAnswers(t *testing.T) {
	zone := newZone(t, `spf.protection.outlook.com. 300 TXT "v=spf1 ip4:192.0.2.0/24 -all"`)
	s := New(Options{Senders: config.BuiltinDNSAllows(), Resolver: zone, Log: slog.New(slog.DiscardHandler)})
	s.RefreshAll(t.Context())

	for addr, want := range map[string]string{
		"40.95.3.4":        "spf:spf.protection.outlook.com",
		"108.177.17.9":     "spf:_spf.google.com",
		"2600:1901:101::5": "spf:_spf.google.com",
		"40.96.0.1":        "",
	} {
		a := netip.MustParseAddr(addr)
		if got, _ := s.Covers(a); got != want {
			t.Errorf("Covers(%s) = %q, want %q", addr, got, want)
		}

		inRanges := slices.ContainsFunc(s.Ranges(), func(r Range) bool { return r.Prefix.Contains(a) })
		if wantInRanges := want != ""; inRanges != wantInRanges {
			t.Errorf("Ranges() contains %s: %t, want %t", addr, inRanges, wantInRanges)
		}
	}
}
