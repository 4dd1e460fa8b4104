package block

import (
	"testing"
	"time"
)

// A source has an automatic block and earns a lift. The lift is rejected while a manual block overlaps the source, but
// an operator's unblock always succeeds.
func TestOnlyOperatorEndsManualBlock(t *testing.T) {
	const source = "2001:db8:1:2::/64"

	for _, tt := range []struct {
		name        string
		manual      string // the manually blocked prefix
		unblocked   string // a prefix that an operator unblocks afterwards, if any
		wantLiftErr error
		wantDrop    bool // after the lift
	}{
		{name: "inside", manual: "2001:db8:1:2::7/128", wantLiftErr: ErrManualBlock, wantDrop: true},
		{name: "same prefix", manual: source, wantLiftErr: ErrManualBlock, wantDrop: true},
		{name: "around", manual: "2001:db8:1::/48", wantLiftErr: ErrManualBlock, wantDrop: true},
		{name: "elsewhere", manual: "2001:db8:1:3::/64"},
		{name: "ended by an operator", manual: "2001:db8:1:2::7/128", unblocked: "2001:db8:1:2::7/128"},
		{name: "around, with a hole by an operator", manual: "2001:db8:1::/48", unblocked: source},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tab := New(Options{Origin: "mx1"})
			mustApply(t, tab, manualBlock(tt.manual, forever), t0)
			if tt.unblocked != "" {
				mustApply(t, tab, manualUnblock(tt.unblocked, noGracePeriod), t0.Add(time.Minute))
			}
			mustApply(t, tab, autoBlock(source, Dictionary, time.Hour, t0), t0.Add(2*time.Minute))

			later := t0.Add(10 * time.Minute)
			lift := Entry{Prefix: mustPrefix(source), Kind: Clear, Cause: Dictionary}
			_, err := tab.Apply(lift, later)
			wantError(t, "Apply of a lift", err, tt.wantLiftErr)
			wantEqual(t, "Drop after the lift", tab.Decide(mustPrefix(source), later).Drop, tt.wantDrop)

			mustApply(t, tab, manualUnblock(source, noGracePeriod), later)
			wantEqual(t, "OverlapsManual after an unblock", tab.OverlapsManual(mustPrefix(source), later), false)
		})
	}
}
