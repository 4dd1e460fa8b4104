//go:build linux

package e2e

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/delivery"
	"github.com/mxshield/mxshield/scripts/lab"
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
			Nameless: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			expectDeliveryDespiteBlock(t, delivery.Job{
				Situation: situation,
				AgentPath: agentPath,
				Scale:     scale,
				Timeout:   waitTimeout,
			})
		})
	}
}

// TestPartnerBesideAGuesserDeliversInDailyTrial has a bot guess IMAP passwords from the address of a real Postfix that
// has delivered mail before. The bot fails the ordinary trials, but the queue must get its daily trial.
func TestPartnerBesideAGuesserDeliversInDailyTrial(t *testing.T) {
	runFirst(t)
	requireRootFS(t, lab.KindDovecot)
	const scale = 3600 // a day takes 24 seconds

	// The last message follows the block by 27 hours, so the daily trial must stay open for over a day.
	situation := delivery.ExpirySituations()["guesser-postfix"]
	situation.Stream.Duration = 30 * time.Hour
	situation.Stream.Good = 10

	result := expectDeliveryDespiteBlock(t, delivery.Job{
		Situation: situation,
		AgentPath: filepath.Join(buildWithTimeScale(t, scale), "mxshield-agent"),
		Scale:     scale,
		Timeout:   delivery.QueueLifetime / scale,
	})
	if result.DailyTrials == 0 {
		t.Error("the sender had no daily trial, want at least one")
	}
}

// expectDeliveryDespiteBlock runs a job. Its sender must be blocked, and each recipient must have the expected outcome.
func expectDeliveryDespiteBlock(t *testing.T, job delivery.Job) delivery.Result {
	t.Helper()
	l := newLab(t)
	requireRootFS(t, delivery.RootKinds[job.Sender])

	job.LogDir = t.TempDir()
	result, err := job.Run(t.Context(), l)
	if err != nil {
		t.Fatalf("run the situation: %v", err)
	}

	if !result.Blocked {
		t.Error("the sender was never blocked, want a block")
	}
	for recipient, got := range result.Outcomes {
		if want := job.Expected(recipient); got != want {
			t.Errorf("the outcome for %s is %s, want %s", recipient, got, want)
		}
	}

	if t.Failed() {
		for _, name := range []string{"sender.log", "mx.log", "mx-agent.log"} {
			log, _ := os.ReadFile(filepath.Join(job.LogDir, name))
			t.Logf("%s:\n%s", name, lastBytes(log, 3000))
		}
	}
	return result
}
