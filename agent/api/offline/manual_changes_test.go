package offline

import (
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// An agent that has started during a command may have replaced the maps that the command wrote to. The command
// therefore waits until a running agent has applied the change, or until handoverTimeout.
func TestChangeWaitsForRunningAgent(t *testing.T) {
	for name, tt := range map[string]struct {
		running    bool
		applyAfter time.Duration // when the agent applies the queued change
		wantWait   time.Duration
	}{
		"stopped":  {running: false, applyAfter: time.Hour, wantWait: 0},
		"starting": {running: true, applyAfter: 990 * time.Millisecond, wantWait: time.Second}, // until the next poll
		"hung":     {running: true, applyAfter: time.Hour, wantWait: handoverTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				agent := &Agent{stateDir: t.TempDir(), pins: t.TempDir(), now: time.Now}
				if tt.running {
					lockPins(t, agent.pins)
				}

				apply := time.AfterFunc(tt.applyAfter, func() { removeQueuedChanges(agent.stateDir) })
				defer apply.Stop()
				unblock := agent.newOrder(Unblock, "", netip.MustParsePrefix("192.0.2.7/32"))

				start := time.Now()
				if err := agent.queue([]Order{*unblock}); err != nil {
					t.Fatalf("queue: %v", err)
				}
				if took := time.Since(start); took != tt.wantWait {
					t.Errorf("queue returned after %s, want %s", took, tt.wantWait)
				}
			})
		})
	}
}

// removeQueuedChanges removes the files of queued changes, as an agent does when it has applied them.
func removeQueuedChanges(stateDir string) {
	files, _ := Orders(stateDir)
	for _, f := range files {
		_ = f.Remove()
	}
}

// lockPins locks the directory of the pinned maps until the test ends, as a running agent does.
func lockPins(t *testing.T, pins string) {
	t.Helper()
	dir, err := os.Open(pins)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dir.Close() })

	if err := unix.Flock(int(dir.Fd()), unix.LOCK_EX); err != nil {
		t.Fatal(err)
	}
}
