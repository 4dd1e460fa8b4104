package block

import (
	"testing"
	"time"
)

func TestOnlyOperatorEndsManualBlock(t *testing.T) {
	const source = "2001:db8:1:2::/64"

	for _, tt := range []struct {
		name, manual, unblocked string
		wantLiftErr             error
	}{
		{"inside", "2001:db8:1:2::7/128", "", ErrManualBlock},
		{"same prefix", "2001:db8:1:2::/64", "", ErrManualBlock},
		{"around", "2001:db8:1::/48", "", ErrManualBlock},
		{"elsewhere", "2001:db8:1:3::/64", "", nil},
		{"ended by an operator", "2001:db8:1:2::7/128", "2001:db8:1:2::7/128", nil},
		{"around, with a hole by an operator", "2001:db8:1::/48", "2001:db8:1:2::/64", nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tab := New(Options{Origin: "mx1"})
			mustApply(t, tab, manualBlock(tt.manual, forever), t0)
			if tt.unblocked != "" {
				mustApply(t, tab, manualUnblock(tt.unblocked, time.Time{}), t0.Add(time.Minute))
			}
			mustApply(t, tab, autoBlock(source, Dictionary, time.Hour, t0), t0.Add(2*time.Minute))

			later := t0.Add(10 * time.Minute)
			_, err := tab.Apply(Entry{Prefix: mustPrefix(source), Kind: Clear, Cause: Dictionary}, later)
			wantError(t, "Apply of a lift", err, tt.wantLiftErr)
			wantEqual(t, "Drop after the lift", tab.Decide(mustPrefix(source), later).Drop, tt.wantLiftErr != nil)

			mustApply(t, tab, manualUnblock(source, time.Time{}), later)
			wantEqual(t, "OverlapsManual after an unblock", tab.OverlapsManual(mustPrefix(source), later), false)
		})
	}
}
