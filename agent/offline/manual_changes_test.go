package offline

import (
	"net/netip"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

// An agent that has started during a command may have replaced the maps that the command wrote to.
func TestChangeWaitsForRunningAgent(t *testing.T) {
	for name, tt := range map[string]struct {
		running    bool
		applyAfter time.Duration
		want       time.Duration
	}{
		"stopped":  {false, time.Hour, 0},
		"starting": {true, 990 * time.Millisecond, time.Second},
		"hung":     {true, time.Hour, handoverTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				agent := &Agent{stateDir: t.TempDir(), pins: t.TempDir(), now: time.Now}
				if tt.running {
					lockPins(t, agent.pins)
				}

				apply := time.AfterFunc(tt.applyAfter, func() {
					files, _ := Orders(agent.stateDir)
					for _, f := range files {
						_ = f.Remove()
					}
				})
				defer apply.Stop()

				start := time.Now()
				err := agent.queue([]Order{*agent.newOrder(Unblock, "", netip.MustParsePrefix("192.0.2.7/32"))})
				if err != nil {
					t.Fatalf("queue: %v", err)
				}
				if took := time.Since(start); took != tt.want {
					t.Errorf("queue returned after %s, want %s", took, tt.want)
				}
			})
		})
	}
}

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
