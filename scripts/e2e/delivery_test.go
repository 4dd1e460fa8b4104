//go:build linux

package e2e

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/delivery"
)

// TestRealQueueDeliversExactlyOnce has a real MTA send mail to existing and to deleted (stale) mailboxes, so that the
// agent blocks it while the server still owes replies. Each valid recipient must get its message exactly once, and each
// stale one must bounce. make bench-delivery runs many more situations.
func TestRealQueueDeliversExactlyOnce(t *testing.T) {
	runFirst(t)
	const scale = 300 // factor by which the agent's probation timers run faster
	agentPath := filepath.Join(buildWithTimeScale(t, scale), "mxshield-agent")

	for name, situation := range map[string]delivery.Situation{
		// Exim sends the message together with its recipients, and sends it again unless it gets the final reply.
		"stale Cc with BDAT": {
			Sender:        delivery.Exim,
			Receiver:      delivery.Postfix,
			Stale:         1,
			Valid:         1,
			Layout:        delivery.StaleCc,
			BlockedBefore: true,
			BDAT:          true,
			Filter:        2 * time.Second,
		},
		// The receiver holds its replies back during the error delay. Without them, the sender retries all recipients.
		"12 stale recipients": {
			Sender:   delivery.Postfix,
			Receiver: delivery.Postfix,
			Stale:    12,
			Valid:    3,
			Layout:   delivery.OneMessage,
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t)
			requireRootFS(t, delivery.RootKinds[situation.Sender])

			job := delivery.Job{
				Situation: situation,
				AgentPath: agentPath,
				Scale:     scale,
				Timeout:   waitTimeout,
				LogDir:    t.TempDir(),
			}
			result, err := job.Run(t.Context(), l)
			if err != nil {
				t.Fatalf("run the situation: %v", err)
			}

			if !result.Blocked {
				t.Error("the sender was never blocked, want a block")
			}
			for recipient, got := range result.Outcomes {
				if want := situation.Expected(recipient); got != want {
					t.Errorf("the outcome for %s is %s, want %s", recipient, got, want)
				}
			}

			if t.Failed() {
				for _, name := range []string{"sender.log", "mx.log", "mx-agent.log"} {
					log, _ := os.ReadFile(filepath.Join(job.LogDir, name))
					t.Logf("%s:\n%s", name, lastBytes(log, 3000))
				}
			}
		})
	}
}
