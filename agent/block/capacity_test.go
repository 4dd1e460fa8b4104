package block

import (
	"testing"
	"time"
)

func TestOnlyManualBlocksInForceTakeRoom(t *testing.T) {
	tab := New(Options{Origin: "mx1", MaxEntries: 1})
	tab.maxManual = 2
	for i := range 10 {
		mustApply(t, tab, manualBlock(hostAddr(i), forever), t0)
		mustApply(t, tab, manualUnblock(hostAddr(i), t0), t0)
	}
	mustApply(t, tab, manualBlock(hostAddr(10), forever), t0)
	mustApply(t, tab, manualBlock(hostAddr(11), forever), t0)
	wantError(t, "CapacityError before a rejection", tab.CapacityError(t0), nil)

	if _, err := tab.Apply(manualBlock(hostAddr(0), forever), t0); err == nil {
		t.Error("Apply of a third manual block succeeded, want an error")
	}
	if tab.CapacityError(t0) == nil {
		t.Error("CapacityError after a rejection = nil, want an error")
	}

	// Other entries still have room, and a block can be shortened.
	mustApply(t, tab, autoBlock(hostAddr(12), Dictionary, time.Hour, t0), t0)
	mustApply(t, tab, manualAllow(hostAddr(13), forever), t0)
	mustApply(t, tab, manualUnblock(hostAddr(14), t0), t0)
	mustApply(t, tab, manualBlock(hostAddr(11), t0.Add(time.Second)), t0)
	wantError(t, "CapacityError after an expiry", tab.CapacityError(t0.Add(time.Minute)), nil)

	// The same holds for a peer, and after a restart.
	peer := New(Options{Origin: "mx2", MaxEntries: 1})
	restarted := New(Options{Origin: "mx1", MaxEntries: 1})
	for _, e := range tab.Drain() {
		mustMerge(t, peer, e, t0)
		mustLoad(t, restarted, e)
	}
}
