package pipeline_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

const (
	pastAttacker    = "198.19.0.1"
	liveAttacker    = "198.19.1.1"
	partnerMessages = 96
)

// attackLog returns n unknown recipients of a client, spread evenly between two ages.
func attackLog(client string, n int, from, to time.Duration) string {
	var text strings.Builder
	for i := range n {
		age := from - (from-to)/time.Duration(n)*time.Duration(i)
		fmt.Fprintf(&text, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: "+
			"550 5.1.1 <u%[3]d.%[2]s@example.org>: Recipient address rejected: User unknown in local recipient table; "+
			"from=<a@example.net> to=<u%[3]d.%[2]s@example.org> proto=ESMTP helo=<h>\n",
			time.Now().Add(-age).Format(time.RFC3339), client, i)
	}
	return text.String()
}

// partnerLog returns the messages that backfillSender has sent a day ago.
func partnerLog() string {
	var text strings.Builder
	for i := range partnerMessages {
		at := time.Now().Add(time.Duration(i)*time.Minute - 24*time.Hour).Format(time.RFC3339)
		fmt.Fprintf(&text, "%s mx postfix/smtpd[7]: 4B%08X: client=unknown[%s]\n", at, i, backfillSender)
		fmt.Fprintf(&text, "%s mx postfix/qmgr[8]: 4B%08X: from=<s@example.net>, size=9, nrcpt=1 (queue active)\n",
			at, i)
	}
	return text.String()
}

// newAgentWithLog returns a new agent that follows mail.log. The named file in the same directory contains text.
func newAgentWithLog(t *testing.T, name, text string) *agenttest.Agent {
	dir := t.TempDir()
	log := filepath.Join(dir, "mail.log")
	logtest.AppendTo(t, log, "")
	logtest.AppendTo(t, filepath.Join(dir, name), text)

	// A rotated log that is only milliseconds older than a checkpoint may have new lines, and would be read again.
	if err := os.Chtimes(filepath.Join(dir, name), time.Time{}, time.Now().Add(-time.Second)); err != nil {
		t.Fatal(err)
	}
	return agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Logs.Inputs = []config.Log{{File: log}} }))
}

// readLogs runs the first start until it ends or ctx is done, and saves the state.
func readLogs(ctx context.Context, t *testing.T, a *agenttest.Agent) {
	t.Helper()
	a.Pipeline.Backfill(ctx, nil)

	// Queue all batches first, so that no timeout can expire.
	input := a.Inputs.All[0]
	run := logtest.Start(t, input, a.Checkpoints[input.ID()])
	defer run.Stop()
	lines := make(chan stream.Batch, 100)
	for !run.Last.CaughtUp {
		lines <- run.CommitNext()
	}

	a.Pipeline.BackfillCurrent(ctx, lines)
	a.Commit(t)
}

func wantNote(t *testing.T, a *agenttest.Agent, want string) {
	t.Helper()
	status := control.Status{Now: time.Now()}
	a.Pipeline.Status(&status, map[string]string{})
	logtest.WantContains(t, "the notes of the status", strings.Join(status.Notes, "\n"), want)
}

func TestSlowFirstStartSkipsOldestLines(t *testing.T) {
	t.Parallel()
	const oldLines, never = 14_000, -1
	text := attackLog(pastAttacker, oldLines, 13*24*time.Hour, 25*time.Hour) + partnerLog() +
		attackLog(pastAttacker, 1000, 20*time.Hour, 20*time.Minute)

	for _, name := range []string{"mail.log", "mail.log.1"} {
		for _, stopAtLine := range []int{never, 4000} {
			t.Run(fmt.Sprint(name, " stop ", stopAtLine), func(t *testing.T) {
				a := newAgentWithLog(t, name, text)
				logtest.AppendTo(t, a.Config.Logs.Inputs[0].File, attackLog(liveAttacker, 30, 0, 0))

				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				parsed := 0
				countLine := func() {
					parsed++
					if parsed == stopAtLine {
						stop()
					}
				}
				a.Pipeline.SetLineCost(5*time.Millisecond, countLine)
				readLogs(ctx, t, a)

				a = a.Restart(t)
				a.Pipeline.SetLineCost(0, countLine)
				readLogs(t.Context(), t, a)

				if parsed >= oldLines {
					t.Errorf("%d lines were parsed, want fewer than %d", parsed, oldLines)
				}
				if got := acceptedMessages(a); got != partnerMessages {
					t.Errorf("%d messages of yesterday are counted, want %d", got, partnerMessages)
				}
				if a.Drops(pastAttacker) || !a.Drops(liveAttacker) {
					t.Errorf("past attacker blocked: %t, live attacker blocked: %t; want only the live one",
						a.Drops(pastAttacker), a.Drops(liveAttacker))
				}
				wantNote(t, a, "days of the logs before")
			})
		}
	}
}

func TestSlowFirstStartSkipsOnlyOffencesOfNewestDays(t *testing.T) {
	t.Parallel()
	const lateAttacker = "198.19.2.1"
	text := attackLog(pastAttacker, 4000, 30*time.Hour, 29*time.Hour) + partnerLog() +
		attackLog(lateAttacker, 5, time.Hour, time.Hour)

	for _, name := range []string{"mail.log", "mail.log.1"} {
		a := newAgentWithLog(t, name, text)
		logtest.AppendTo(t, a.Config.Logs.Inputs[0].File, attackLog(liveAttacker, 30, 0, 0))
		a.Pipeline.SetLineCost(10*time.Millisecond, func() {})
		readLogs(t.Context(), t, a)

		if got := acceptedMessages(a); got != partnerMessages {
			t.Errorf("%s: %d messages are counted, want %d", name, got, partnerMessages)
		}
		if _, isScored := a.LookupScore(netip.MustParseAddr(lateAttacker), time.Now()); isScored {
			t.Errorf("%s: old offences were scored, want them skipped", name)
		}
		if !a.Drops(liveAttacker) {
			t.Errorf("%s: the live attacker is not blocked, want a block", name)
		}
		wantNote(t, a, "some offences")
	}
}

// The backfill discards the effects of the engine, so such a block would have no evidence and no audit record.
func TestRecentAttackInRotatedLogCausesNoBlock(t *testing.T) {
	t.Parallel()
	a := newAgentWithLog(t, "mail.log.1", attackLog(liveAttacker, 30, 0, 0))
	readLogs(t.Context(), t, a)

	_, isScored := a.LookupScore(netip.MustParseAddr(liveAttacker), time.Now())
	if !isScored || a.Drops(liveAttacker) {
		t.Errorf("scored: %t, blocked: %t; want a score without a block", isScored, a.Drops(liveAttacker))
	}
}

func TestRecentLinesWaitForOldLinesOfOtherLogs(t *testing.T) {
	t.Parallel()
	a := newAgentWithLog(t, "mail.log", "")
	lines := make(chan stream.Batch, 2)

	lines <- lastBatch("syslog:test", attackLog(backfillSender.String(), 30, 0, 0)+attackLog(liveAttacker, 30, 0, 0))
	lines <- lastBatch(a.Inputs.All[0].ID(), partnerLog())
	a.Pipeline.BackfillCurrent(t.Context(), lines)

	if got := a.Driver.BlocksMade(); got != 1 || !a.Drops(liveAttacker) {
		t.Errorf("%d clients were blocked, want only the one without earlier mail", got)
	}
}
