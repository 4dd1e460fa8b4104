package block

import (
	"testing"
	"time"
)

// A clock that is earlier than the newest stored entry is probably wrong, so it must not cause removals.
func TestExpireWaitsWhileClockLagsTimestamps(t *testing.T) {
	tab, _ := newTable(t)
	longAgo := t0.Add(-48 * time.Hour)
	current := createdBy(autoBlock("198.51.100.7", Dictionary, time.Hour, t0), "mx1", t0)
	expired := createdBy(autoBlock("198.51.100.8", Dictionary, time.Second, longAgo), "mx1", longAgo)
	mustLoad(t, tab, current, expired)

	removed := tab.Expire(t0.Add(-time.Hour))
	wantEqual(t, "entries removed while the clock lags", removed, 0)

	removed = tab.Expire(t0.Add(time.Second))
	wantEqual(t, "entries removed once it has caught up", removed, 1)
}

// Of two old unblock records, only the first lies inside a permanent block and is still needed.
func TestUnblockRecordIsRetainedWhileItCancelsBlock(t *testing.T) {
	tab, _ := newTable(t)
	mustMerge(t, tab, createdBy(manualBlock("198.51.100.0/24", forever), "mx2", t0), t0)
	mustApply(t, tab, manualUnblock("198.51.100.7", t0.Add(time.Hour)), t0.Add(time.Second))
	mustApply(t, tab, manualUnblock("203.0.113.7", t0.Add(time.Hour)), t0.Add(time.Second))

	now := t0.Add(100 * 24 * time.Hour)
	removed := tab.Expire(now)
	wantEqual(t, "unblock records removed below the retention limit", removed, 0)

	// Above the limit, only the record that cancels nothing is removed.
	tab.maxRetainedManual = 1
	tab.store.nextSweep.schedule(1) // a Unix time in the past, which forces a sweep
	now = now.Add(25 * time.Hour)
	removed = tab.Expire(now)
	wantEqual(t, "unblock records removed above the retention limit", removed, 1)
	wantDecidedScope(t, tab, "198.51.100.7", now, ScopeNone)
}

// TestExpireUpdatesSinkEvenIfCountRanFirst lets Count or a merged unblock notice an expired block before Expire does.
// The Sink must still receive the narrower blocks that now take effect.
func TestExpireUpdatesSinkEvenIfCountRanFirst(t *testing.T) {
	now := t0.Add(80 * time.Second)
	peerUnblock := fromPeer(manualUnblock("203.0.113.1", now.Add(time.Hour)), "mx2", 1, now)

	for name, noticeExpiry := range map[string]func(*testing.T, *Table){
		"count": func(_ *testing.T, tab *Table) { tab.Count(now) },
		"merge": func(t *testing.T, tab *Table) { mustMerge(t, tab, peerUnblock, now) },
	} {
		t.Run(name, func(t *testing.T) {
			// The manual block hides the automatic one, until it expires after a minute.
			sink := newFakeSink()
			tab := New(Options{Origin: "mx1", Sink: sink})
			mustApply(t, tab, autoBlock("198.51.100.0/24", Dictionary, time.Hour, t0), t0)
			mustApply(t, tab, manualBlock("198.51.0.0/16", t0.Add(time.Minute)), t0)
			tab.Expire(t0)
			tab.Count(t0)

			noticeExpiry(t, tab)
			tab.Expire(now)

			wantKernelScope(t, sink, "198.51.100.7", now, ScopeMX)
		})
	}
}

func TestExpireLimitsRemovalsPerCall(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	tab := newTableWithBlocks(t, nil, maxExpirePerCall+10)
	end := t0.Add(7 * 24 * time.Hour)

	for i, want := range []int{maxExpirePerCall, 10, 0} {
		if got := tab.Expire(end); got != want {
			t.Errorf("call %d of Expire removed %d entries, want %d", i+1, got, want)
		}
	}
}

// fail2ban ends a ban by shortening it. A peer that is down needs that entry when it returns.
func TestShortenedBlockIsRetainedForAbsentPeers(t *testing.T) {
	for _, tt := range []struct{ limit, days, wantRemoved int }{
		{limit: 0, days: 89, wantRemoved: 0},
		{limit: 0, days: 91, wantRemoved: 1},
		{limit: 1, days: 1000, wantRemoved: 0}, // the blocks in force do not count
	} {
		tab, sink := newTable(t)
		tab.maxRetainedManual = tt.limit
		for i := range 3 {
			mustApply(t, tab, manualBlock(hostAddr(i), forever), t0)
		}
		mustApply(t, tab, manualBlock(hostAddr(0), t0.Add(time.Second)), t0)

		removed := tab.Expire(t0.Add(time.Minute))
		wantRuleCount(t, sink, 2)
		removed += tab.Expire(t0.AddDate(0, 0, tt.days))
		if removed != tt.wantRemoved {
			t.Errorf("limit %d: %d entries removed in %d days, want %d", tt.limit, removed, tt.days, tt.wantRemoved)
		}
	}
}

// The entry of a peer whose clock is ahead takes effect when its time has come.
func TestDeferredBlockReachesKernel(t *testing.T) {
	tab, sink := newTable(t)
	mx2 := fakePeer{name: "mx2"}
	ahead := t0.Add(10 * time.Minute)
	mustMerge(t, tab, mx2.create(autoBlock(hostAddr(1), Dictionary, time.Hour, ahead), ahead), t0)

	tab.Expire(t0)
	wantKernelScope(t, sink, hostAddr(1), t0, ScopeNone)

	tab.Expire(ahead)
	wantKernelScope(t, sink, hostAddr(1), ahead, ScopeMX)
}
