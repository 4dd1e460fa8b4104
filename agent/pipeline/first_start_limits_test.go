package pipeline_test

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

const oneDay = 24 * time.Hour

func lastBatch(input, text string) stream.Batch {
	lines := bytes.Split([]byte(text), []byte("\n"))
	return stream.Batch{Input: input, Lines: lines, CaughtUp: true, ReadTime: time.Now()}
}

// Without its misses, a dictionary attacker would look like a legitimate sender.
func TestSlowFirstStartScoresOffencesOfSenders(t *testing.T) {
	t.Parallel()
	text := attackLog(pastAttacker, 4000, 30*time.Hour, 29*time.Hour) + partnerLog() +
		attackLog(backfillSender.String(), 200, 23*time.Hour, time.Hour)

	for _, name := range []string{"mail.log", "mail.log.1"} {
		guesses := func(lineCost time.Duration) int {
			a := newAgentWithLog(t, name, text)
			a.Pipeline.SetLineCost(lineCost, func() {})
			readLogs(t.Context(), t, a)
			return int(a.History.Recipients(backfillSender).Guesses)
		}
		if slow, fast := guesses(10*time.Millisecond), guesses(0); slow <= fast/2 {
			t.Errorf("%s: a slow host estimates %d guesses, want about %d as on a fast one", name, slow, fast)
		}
	}
}

// An older release leaves the stage and the omissions in the state file, however long it runs.
func TestResumedFirstStartScoresLaterOffences(t *testing.T) {
	t.Parallel()
	a := newAgentWithLog(t, "mail.log", attackLog(pastAttacker, 5, time.Hour, time.Hour))
	a.Pipeline.Backfill(t.Context(), nil)
	a.Pipeline.SetOmissions(time.Now().Add(-22*oneDay), time.Now().Add(-20*oneDay))
	a.Commit(t)

	a = a.Restart(t)
	readLogs(t.Context(), t, a)
	if _, isScored := a.LookupScore(netip.MustParseAddr(pastAttacker), time.Now()); !isScored {
		t.Error("offences from weeks after the first start were skipped, want them scored")
	}
}

func TestFirstStartKeepsBatchWithOneOldTimestamp(t *testing.T) {
	t.Parallel()
	a := newAgentWithLog(t, "mail.log", partnerLog()+attackLog(pastAttacker, 1, 900*oneDay, 900*oneDay))
	a.Pipeline.SetOmissions(time.Now().Add(-3*oneDay), time.Time{})
	readLogs(t.Context(), t, a)

	if got := acceptedMessages(a); got != partnerMessages {
		t.Errorf("%d messages of yesterday are counted, want %d", got, partnerMessages)
	}
}

// The configured file never reports its end, and the new lines of another log have a slow clock.
func TestFirstStartEndsDespiteLateTimestamps(t *testing.T) {
	t.Parallel()
	a := newAgentWithLog(t, "mail.log", "")
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		lines := make(chan stream.Batch)
		go func() {
			const text = "1999-01-01T00:00:00Z mx cron[1]: started"
			for stream.Send(ctx, lines, lastBatch("syslog:test", text)) {
				time.Sleep(time.Second)
			}
		}()

		a.Pipeline.BackfillCurrent(ctx, lines)
		if ctx.Err() != nil {
			t.Error("recent lines still wait after a minute, want the first start to end within seconds")
		}
		stop()
		time.Sleep(2 * time.Second) // lets the sender return
	})
}

func TestBackfillWarnsWithoutTimestamps(t *testing.T) {
	t.Parallel()
	a := newAgentWithLog(t, "mail.log.1", "no timestamp\n")
	warnings := map[string]string{}
	a.Pipeline.OnLine(func() { a.Pipeline.Status(&control.Status{Now: time.Now().Add(time.Minute)}, warnings) })
	a.Pipeline.Backfill(t.Context(), nil)

	logtest.WantContains(t, "the warning after a minute", warnings["behind rotated"], "attacks are blocked late")
}

// copytruncate can leave gigabytes of NUL bytes in a log.
func TestBackfillAnswersWatchdogWithinLine(t *testing.T) {
	t.Parallel()
	probe := make(chan struct{}, 1)
	probe <- struct{}{}

	newAgentWithLog(t, "mail.log.1", strings.Repeat("\x00", 1<<20)).Pipeline.Backfill(t.Context(), probe)
	if len(probe) > 0 {
		t.Error("the probe is still waiting after the backfill, want it received")
	}
}

func TestFirstStartContinuesAfterRotation(t *testing.T) {
	t.Parallel()
	text := attackLog(pastAttacker, 5000, 3*oneDay, 2*oneDay) + partnerLog()
	for name, suffix := range map[string]string{"mail.log": "", "mail.log.1": ".1"} {
		a := newAgentWithLog(t, name, text)
		ctx, stop := context.WithCancel(t.Context())
		a.Pipeline.OnLine(stop)
		readLogs(ctx, t, a)

		log := a.Config.Logs.Inputs[0].File
		if err := os.Rename(log+suffix, log+".2"); err != nil {
			t.Fatal(err)
		}
		logtest.AppendTo(t, log, attackLog(liveAttacker, 1, 0, 0))

		a = a.Restart(t)
		readLogs(t.Context(), t, a)
		if got := acceptedMessages(a); got != partnerMessages {
			t.Errorf("%s: %d messages are counted, want %d", name, got, partnerMessages)
		}
	}
}

func TestFirstStartNotesOnlyLargeJournal(t *testing.T) {
	defer func(dirs []string) { journal.Dirs = dirs }(journal.Dirs)
	for _, tt := range []struct {
		name      string
		size      int64
		age       time.Duration
		isRead    bool
		wantNotes int
	}{
		{"small", 1 << 20, 0, true, 0},
		{"large", 1 << 30, 0, true, 1},
		{"large but old", 1 << 30, 20 * oneDay, true, 0},
		{"large but unused", 1 << 30, 0, false, 0},
	} {
		dir := t.TempDir()
		journal.Dirs = []string{dir}
		file := filepath.Join(dir, "machine", "system.journal")
		written := time.Now().Add(-tt.age)
		err := errors.Join(
			os.Mkdir(filepath.Dir(file), 0o700),
			os.WriteFile(file, nil, 0o600),
			os.Truncate(file, tt.size),
			os.Chtimes(file, written, written),
		)
		if err != nil {
			t.Fatal(err)
		}

		a := newAgentWithLog(t, "mail.log", "")
		if tt.isRead {
			a.Inputs.All = []stream.Input{journal.New([]string{"postfix"}, journal.Options{}), a.Inputs.All[0]}
		}
		a.Pipeline.Backfill(t.Context(), nil)

		status := control.Status{Now: time.Now().Add(-time.Hour)} // the clock has been set back
		a.Pipeline.Status(&status, map[string]string{})
		if len(status.Notes) != tt.wantNotes {
			t.Errorf("%s journal: the notes are %q, want %d", tt.name, status.Notes, tt.wantNotes)
		}
	}
}

// A slowInput claims to be reading its backlog.
type slowInput struct{ stream.Input }

func (slowInput) Status() stream.Status { return stream.Status{State: stream.Reading} }

func TestFirstStartWaitsForSlowInputWithinLimit(t *testing.T) {
	t.Parallel()
	a := newAgentWithLog(t, "mail.log", "")
	a.Inputs.All[0] = slowInput{a.Inputs.All[0]}

	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		a.Pipeline.BackfillCurrent(t.Context(), nil)
		if waited := time.Since(start); waited < 15*time.Second || waited > time.Minute {
			t.Errorf("the first start waited %s for the old lines, want 15 to 60 seconds", waited)
		}
	})
}
