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

func TestStatusListsWatchersAndHookFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		alive := true
		watchers := NewWatchers()
		watchers.isRunning = func(int) bool { return alive }
		expect := func(when string, wantWatchers int, wantWarning string) {
			t.Helper()
			var status control.Status
			warnings := map[string]string{}
			watchers.addToStatus(&status, warnings)

			if len(status.Watchers) != wantWatchers {
				t.Errorf("%s: watchers = %+v, want %d", when, status.Watchers, wantWatchers)
			}
			got := strings.Join(slices.Collect(maps.Values(warnings)), "\n")
			if wantWarning == "" && got != "" {
				t.Errorf("%s: warnings = %q, want none", when, got)
			}
			if !strings.Contains(got, wantWarning) {
				t.Errorf("%s: warnings = %q, want %q", when, got, wantWarning)
			}
		}

		// A watcher with a hook stays listed while its process exists. One without a hook expires between requests.
		hook := control.Watcher{PID: 7, User: "root", Program: "nft.sh"}
		done := watchers.WatchStarted(hook)
		watchers.WatchStarted(control.Watcher{PID: 8, User: "root"})()
		expect("at first", 2, "")
		time.Sleep(time.Minute)
		expect("while the hook's watcher waits for changes", 1, "")
		done()
		time.Sleep(time.Minute)
		expect("while it waits for its hook", 1, "")
		alive = false
		expect("when it has ended", 0, "")

		// A failure causes a warning for a limited time.
		watchers.WatchFailed(hook, "exit status 1")
		expect("after a failure", 0, "nft.sh failed and may have missed blocklist changes (exit status 1)")
		time.Sleep(2 * hookFailureTTL)
		expect("later", 0, "")

		for pid := range 10 * maxWatchers {
			watchers.WatchStarted(control.Watcher{PID: pid})
		}
		expect("with many clients", maxWatchers, "")
	})
}
