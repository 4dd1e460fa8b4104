package api

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

func TestStatusListsWatchersAndHookFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		alive := true
		w := NewWatchers()
		w.isRunning = func(int) bool { return alive }
		expect := func(when string, listed int, warning string) {
			t.Helper()
			var s control.Status
			warnings := map[string]string{}
			all := ""
			w.addToStatus(&s, warnings)
			for _, text := range warnings {
				all += text
			}
			if len(s.Watchers) != listed || (warning == "") != (all == "") || !strings.Contains(all, warning) {
				t.Errorf("%s: watchers %+v, warnings %q", when, s.Watchers, all)
			}
		}
		hook := control.Watcher{PID: 7, User: "root", Program: "nft.sh"}
		done := w.WatchStarted(hook)
		w.WatchStarted(control.Watcher{PID: 8, User: "root"})()
		expect("at first", 2, "")
		time.Sleep(time.Minute)
		expect("while the hook's watcher waits for changes", 1, "")
		done()
		time.Sleep(time.Minute)
		expect("while it waits for its hook", 1, "")
		alive = false
		expect("when it has ended", 0, "")
		w.WatchFailed(hook, "exit status 1")
		expect("after a failure", 0, "nft.sh failed and may have missed blocklist changes (exit status 1)")
		time.Sleep(2 * hookFailureTTL)
		expect("later", 0, "")

		for pid := range 10 * maxWatchers {
			w.WatchStarted(control.Watcher{PID: pid})
		}
		expect("with many clients", maxWatchers, "")
	})
}
