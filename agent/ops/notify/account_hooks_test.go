package notify

import (
	"context"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
)

// The account sends spam again while the hook that unlocks it is still running. It must end up locked.
func TestLockDoesNotOvertakeUnlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := make(chan string, 2)
		hook := func(kind string, runTime time.Duration) Channel {
			return Channel{Kind: kind, isHook: true, send: func(context.Context, *Message) (string, error) {
				time.Sleep(runTime)
				return "", nil
			}}
		}
		n := New(Options{
			Channels:     []Channel{hook(accountHook, time.Second), hook(unlockHook, 5*time.Second)},
			ScheduleSave: func() {},
			AwaitSave:    func() {},
			TrustedNow:   func(now time.Time) time.Time { return now },
			OnSent:       func() {},
			OnHookEnded:  func(kind string, _ []string, _ string, _ error) { ended <- kind },
			Log:          slog.New(slog.DiscardHandler),
		})
		tasktest.Start(t, n.Run)

		n.CallHook(unlockHook, time.Now(), "anna", "reason")
		time.Sleep(time.Second)
		n.CallHook(accountHook, time.Now(), "anna", "reason")

		if got, want := []string{<-ended, <-ended}, []string{unlockHook, accountHook}; !slices.Equal(got, want) {
			t.Errorf("the hooks ended in the order %q, want %q", got, want)
		}
	})
}
