package block

import (
	"errors"
	"net/netip"
	"testing"
	"time"
)

func TestOnlyOperatorEndsManualBlock(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	source := netip.MustParsePrefix("2001:db8:1:2::/64")
	for _, c := range []struct {
		name, manual, unblocked string
		want                    error
	}{
		{"inside", "2001:db8:1:2::7/128", "", ErrManualBlock},
		{"same prefix", "2001:db8:1:2::/64", "", ErrManualBlock},
		{"around", "2001:db8:1::/48", "", ErrManualBlock},
		{"elsewhere", "2001:db8:1:3::/64", "", nil},
		{"ended by an operator", "2001:db8:1:2::7/128", "2001:db8:1:2::7/128", nil},
		{"around, with a hole by an operator", "2001:db8:1::/48", "2001:db8:1:2::/64", nil},
	} {
		table := New(Options{Origin: "mx1"})
		entries := []Entry{{Prefix: netip.MustParsePrefix(c.manual), Kind: Block, Cause: Manual, Scope: ScopeAll}}
		if c.unblocked != "" {
			entries = append(entries, Entry{Prefix: netip.MustParsePrefix(c.unblocked), Kind: Clear})
		}
		entries = append(entries, Entry{Prefix: source, Kind: Block, Cause: Dictionary, Scope: ScopeMX, Until: now.Add(time.Hour)})
		for i, e := range entries {
			if _, err := table.Apply(e, now.Add(time.Duration(i)*time.Minute)); err != nil {
				t.Fatal(err)
			}
		}
		later := now.Add(10 * time.Minute)
		if _, err := table.Apply(Entry{Prefix: source, Kind: Clear, Cause: Dictionary}, later); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
		if got := table.Decide(source, later).Drop; got != (c.want != nil) {
			t.Errorf("%s: the source is blocked: %v", c.name, got)
		}
		if _, err := table.Apply(Entry{Prefix: source, Kind: Clear}, later); err != nil || table.OverlapsManual(source, later) {
			t.Errorf("%s: an operator's unblock does not end it: %v", c.name, err)
		}
	}
}
