package daemon

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// The agent is killed at random points while two logs are written and rotated. At the end, each source must have the
// same score as after one uninterrupted pass over all lines. The test runs 5 rounds, or 100 with MXSHIELD_TEST_LONG=1.
func TestScoresSurviveKillsUnderLoad(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	rounds := 5
	if testenv.Long.IsMet() {
		rounds = 100
	}

	seed := seeds.ForTest(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	dir := t.TempDir()
	logs := filepath.Join(dir, "log")
	if err := os.Mkdir(logs, 0o700); err != nil {
		t.Fatal(err)
	}

	// Simulate mail sessions until both logs exist.
	host := agenttest.NewBusyHost(logs, rand.New(rand.NewPCG(seed, 2)))
	inputs := fmt.Sprintf("  - {file: %s/*.log}\n", logs)
	for host.Sessions < 50 || !slices.Contains(host.Logs, "mail.log") || !slices.Contains(host.Logs, "dovecot.log") {
		if err := host.Session(); err != nil {
			t.Fatal(err)
		}
	}

	// The first agent is stopped cleanly, because without a checkpoint the lines of a rotated file would be lost.
	first := startAgent(t, dir, inputs)
	first.awaitStatus("events from both logs", func(s *control.Status) bool {
		return len(s.EventsByMTA["postfix"]) > 0 && len(s.EventsByMTA["dovecot"]) > 0
	})
	first.stop()

	// Keep writing and rotating the logs while agents are killed.
	host.Rotate = true
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var writeErr error
	var writer sync.WaitGroup
	pause := time.Duration(rounds) * 150 * time.Microsecond // yields a few thousand sessions for any number of rounds
	writer.Go(func() {
		for ctx.Err() == nil && writeErr == nil {
			writeErr = host.Session()
			time.Sleep(pause)
		}
	})

	for range rounds {
		agent := startAgent(t, dir, inputs)
		if rnd.IntN(4) > 0 { // a quarter of the agents are killed during startup
			agent.awaitRunning()
		}
		time.Sleep(time.Duration(rnd.IntN(400)) * time.Millisecond)
		if err := agent.signalAndWait(syscall.SIGKILL); err == nil || errors.Is(err, os.ErrProcessDone) {
			t.Fatalf("the agent exited before it was killed: %v\n%s", err, agent.output.b)
		}
	}

	cancel()
	writer.Wait()
	if writeErr != nil {
		t.Fatal(writeErr)
	}

	// A last agent reads the rest. Its status lists the pattern, and then the two files that match it.
	agent := startAgent(t, dir, inputs)
	status := agent.awaitStatus("running", func(status *control.Status) bool { return len(status.Inputs) == 3 })
	if got := status.Inputs[1]; got.Of != status.Inputs[0].ID || got.ID != "file:"+filepath.Join(logs, "dovecot.log") {
		t.Errorf("inputs = %+v, want dovecot.log as the first file of the pattern", status.Inputs)
	}
	stopAndCompareScores(t, host, agent)
}

// stopAndCompareScores waits until the agent has read all lines and stops it. It then compares the saved scores with
// those of a single pass over all lines.
func stopAndCompareScores(t *testing.T, host *agenttest.BusyHost, agent *agentProcess) {
	t.Helper()
	host.Rotate = false

	// Each log ends with a line from a unique source. Once the agent has a record of that source, it has read all
	// earlier lines.
	last := []netip.Addr{netip.MustParseAddr("109.0.0.1"), netip.MustParseAddr("109.0.0.2")}
	pregreet := fmt.Sprintf("postfix/postscreen[7]: PREGREET 11 after 0.07 from [%s]:4711: EHLO User", last[0])
	mismatch := fmt.Sprintf("dovecot: auth: passwd-file(last@example.org,%s): Password mismatch", last[1])
	if err := errors.Join(host.Write("mail.log", pregreet), host.Write("dovecot.log", mismatch)); err != nil {
		t.Fatal(err)
	}

	host.Close()

	awaitRecords(t, agent, last)
	agent.stop()
	compareSavedScores(t, agent.state, host)
}

// awaitRecords waits until the agent has a record of each address. If that fails, it logs the last answer of why for
// each address that has none.
func awaitRecords(t *testing.T, agent *agentProcess, addrs []netip.Addr) {
	t.Helper()
	missing := map[netip.Addr]string{}
	defer func() {
		for addr, answer := range missing {
			t.Logf("no record of %s: %s", addr, answer)
		}
	}()

	agent.awaitStatus("at the end of both logs", func(*control.Status) bool {
		clear(missing)
		for _, addr := range addrs {
			why, err := agent.why(addr.String())
			if err != nil {
				missing[addr] = fmt.Sprintf("why failed: %v", err)
			} else if why.Known == nil {
				answer, _ := json.Marshal(why) // it was decoded from JSON
				missing[addr] = fmt.Sprintf("why returned %s", answer)
			}
		}
		return len(missing) == 0
	})
}

// compareSavedScores compares the scores in a state file with those of a single pass over all lines.
func compareSavedScores(t *testing.T, state string, host *agenttest.BusyHost) {
	t.Helper()
	now := time.Now()
	file, _, err := store.Open(state, now)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()

	var seed uint64
	type scoreRecord struct{ k, v []byte }
	var scores []scoreRecord
	err = file.Load(store.LoadFuncs{
		Entry:       func(block.Entry) {},
		BadEntry:    func(err error) { t.Error(err) },
		Checkpoint:  func(string, []byte) {},
		ScoreRecord: func(k, v []byte) { scores = append(scores, scoreRecord{slices.Clone(k), slices.Clone(v)}) },
		Extra: func(name string, v []byte) {
			if name == "seed" {
				seed = binary.BigEndian.Uint64(v)
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	// Load the saved records into a scorer with the agent's hash seed.
	cfg := agenttest.BusyConfig()
	got := score.New(score.NewConfig(cfg.Scoring, seed))
	for _, record := range scores {
		if err := got.Load(record.k, record.v); err != nil {
			t.Fatal(err)
		}
	}

	events := agenttest.CompareScores(t, got.Lookup, host.ScoreInOnePass(cfg, seed, now), now)
	t.Logf("%d lines, %d and %d rotations, %d events of %d sources",
		len(host.Lines), host.Rotations["mail.log"], host.Rotations["dovecot.log"], events, agenttest.BusySources)
	if events < 500 { // guards against a comparison of almost nothing
		t.Errorf("got only %d events, want at least 500", events)
	}
}
