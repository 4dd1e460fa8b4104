package api

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// wantWatchers checks the number of watchers in the status, and that it has no warning.
func wantWatchers(t *testing.T, when string, watchers *Watchers, want int) {
	t.Helper()
	var status control.Status
	warnings := map[string]string{}
	watchers.addToStatus(&status, warnings)

	if len(status.Watchers) != want {
		t.Errorf("%s: watchers = %+v, want %d", when, status.Watchers, want)
	}
	if len(warnings) != 0 {
		t.Errorf("%s: warnings = %q, want none", when, warnings)
	}
}

var watcherWithHook = control.Watcher{PID: 7, User: "root", Program: "nft.sh"}

// A watcher with a hook stays listed while its process exists. One without a hook expires between requests. A failed
// hook causes a warning for a limited time.
func TestStatusListsWatchersAndHookFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		alive := true
		watchers := NewWatchers()
		watchers.isRunning = func(int) bool { return alive }

		endHookRequest := watchers.WatchStarted(watcherWithHook)
		endPlainRequest := watchers.WatchStarted(control.Watcher{PID: 8, User: "root"})
		endPlainRequest()
		wantWatchers(t, "at first", watchers, 2)

		time.Sleep(time.Minute)
		wantWatchers(t, "while the hook's watcher waits for changes", watchers, 1)

		endHookRequest()
		time.Sleep(time.Minute)
		wantWatchers(t, "while it waits for its hook", watchers, 1)

		alive = false
		wantWatchers(t, "when its process has ended", watchers, 0)

		// The hook fails.
		watchers.WatchFailed(watcherWithHook, "exit status 1")
		var status control.Status
		warnings := map[string]string{}
		watchers.addToStatus(&status, warnings)

		const want = "nft.sh failed and may have missed blocklist changes (exit status 1)"
		got := strings.Join(slices.Collect(maps.Values(warnings)), "\n")
		if !strings.Contains(got, want) {
			t.Errorf("after a failure: warnings = %q, want %q", got, want)
		}
		if len(status.Watchers) != 0 {
			t.Errorf("after a failure: watchers = %+v, want none", status.Watchers)
		}

		time.Sleep(2 * hookFailureTTL)
		wantWatchers(t, "long after the failure", watchers, 0)
	})
}

func TestNumberOfWatchersIsLimited(t *testing.T) {
	watchers := NewWatchers()
	watchers.isRunning = func(int) bool { return false }
	for pid := range 10 * maxWatchers {
		watchers.WatchStarted(control.Watcher{PID: pid})
	}

	wantWatchers(t, "with many clients", watchers, maxWatchers)
}
