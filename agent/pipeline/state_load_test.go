package pipeline_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/health/healthtest"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/pipeline"
	"github.com/mxshield/mxshield/agent/store"
)

// savedValue commits the state of an agent, and returns the value that its state file has for key.
func savedValue(t *testing.T, a *agenttest.Agent, key string) []byte {
	a.Commit(t)
	return loadStateFile(t, a).TakePersistedValue(key)
}

// loadStateFile returns the records that are in the state file of an agent.
func loadStateFile(t *testing.T, a *agenttest.Agent) *store.Writer {
	data, err := os.ReadFile(a.Config.StatePath)
	must(t, err)
	path := filepath.Join(t.TempDir(), "state.db") // the agent has locked the original
	must(t, os.WriteFile(path, data, 0o600))

	log := healthtest.Logger(t)
	state, _, err := store.OpenWriter(store.WriterOptions{
		Path:     path,
		Node:     a.Node,
		Log:      log,
		Warnings: health.NewWarnings(log),
		Panics:   health.NewPanics(log),
		Table:    a.Table,
		Publish:  func() {},
	})
	must(t, err)
	defer state.Close()

	_, err = state.Load(store.LoadFuncs{Entry: func(block.Entry) {}})
	must(t, err)
	return state
}

func TestInvalidRecordsAreSkippedAndReported(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.attack(clientIP)
		s.Commit(t)
		for _, key := range []string{
			"probation/00", "allowance/site", "accounts/rest", pipeline.OldParserKey, pipeline.DeferredVerdictsKey,
		} {
			s.State.Put(key, []byte("?"))
		}

		s.restart()
		checkBlocked(t, s.Agent, "after the restart", clientIP, true)
		s.wantWarnings("skipped 3 invalid records in the state file: ")
		s.wantLogged("cannot restore the log parser state", 1)
		s.wantLogged("cannot restore the blocks that were waiting", 1)
		s.wantLogged("records=1 scores=", 1)
	})
}

func TestLoadWarnsOfClockBehindEntries(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	state := restartAt(t, nil, now, func(_ *testing.T, a *agenttest.Agent) { a.ProcessDictionaryAttack(clientIP, 40) })
	restartAt(t, state, now.Add(-oneDay), func(t *testing.T, a *agenttest.Agent) {
		logtest.WantContains(t, "the warning", a.Warnings.All()["clock"], "is behind the newest stored entry")
	})
}

func TestRestartWithoutClientsIsNoNewInstallation(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		installed := s.History.InstallTime()
		s.Pipeline.BackfillCurrent(t.Context(), nil)
		advance(time.Minute)

		s.restart()
		wantEqual(t, "the install time", s.History.InstallTime(), installed)
		wantEqual(t, "FirstStart", s.FirstStart, time.Time{})
	})
}

// Early releases did not record the backfill, and a syslog socket has no checkpoint.
func TestStartWithScoresIsNoFirstStart(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.attack(clientIP)
		s.restart()
		wantEqual(t, "FirstStart", s.FirstStart, time.Time{})
	})
}

// The agent is killed after it has saved an unblock, but before it has saved the reset of the client's counts.
func TestPendingResetClearsAllowance(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.process(logText(0, messageReceived, messageQueued, messageStored) + attackLog(clientIP, 200, 0, 0))
		s.restart()
		_, hasCounts := s.Engine.AllowanceOf(clientAddr, time.Now())
		wantEqual(t, "the client has counts before the unblock", hasCounts, true)

		s.State.RecordScoreReset(clientPrefix)
		must(t, s.State.Sync())
		_, hasCounts = s.Restart(t).Engine.AllowanceOf(clientAddr, time.Now())
		wantEqual(t, "the client has counts after the restart", hasCounts, false)
	})
}

func TestLoadAppliesTuneScores(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.attack(clientIP)
		checkBlocked(t, s.Agent, "with a tenfold threshold", clientIP, false)
	}, func(o *wiring.Options) { o.TuneScores = func(c *score.Config) { c.Threshold *= 10 } })
}

func TestEntriesBeyondLimitOfTableAreReported(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		// Save the entries of ever more nodes, up to the first for which a table has no room.
		table := block.New(block.Options{Origin: s.Node})
		entry := block.Entry{Kind: block.OriginClear, Target: "mx2", Stamp: block.StampAt(time.Now()), Epoch: 1, Seq: 1}
		var entries []block.Entry
		for isFull := false; !isFull; {
			entry.Origin = fmt.Sprint("peer", len(entries))
			entries = append(entries, entry)
			_, err := table.Load(entry)
			isFull = err != nil
		}
		must(t, s.State.Sync(entries...))

		s.restart()
		s.wantWarnings("skipped 1 invalid record in the state file: " + block.ErrFull.Error())
	})
}
