package daemon

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/store"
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
	h := agenttest.NewBusyHost(logs, rand.New(rand.NewPCG(seed, 2)))
	inputs := fmt.Sprintf("  - {file: %s/*.log}\n", logs)
	for h.Sessions < 50 || !slices.Contains(h.Logs, "mail.log") || !slices.Contains(h.Logs, "dovecot.log") {
		if err := h.Session(); err != nil {
			t.Fatal(err)
		}
	}
	// The first agent is stopped cleanly, because without a checkpoint the lines of a rotated file would be lost.
	first := startAgent(t, dir, inputs)
	first.awaitStatus("following", func(s *control.Status) bool {
		return len(s.Inputs) == 3 && s.Inputs[1].Lines > 0 && s.Inputs[2].Lines > 0
	})
	if err := first.signalAndWait(syscall.SIGTERM); err != nil {
		t.Fatalf("%v\n%s", err, first.output.b)
	}
	h.Rotate = true
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var writeErr error
	var writer sync.WaitGroup
	pause := time.Duration(rounds) * 150 * time.Microsecond // yields a few thousand sessions for any number of rounds
	writer.Go(func() {
		for ctx.Err() == nil && writeErr == nil {
			writeErr = h.Session()
			time.Sleep(pause)
		}
	})
	for range rounds {
		a := startAgent(t, dir, inputs)
		if rnd.IntN(4) > 0 { // in the other cases, kill the agent during startup
			a.awaitStatus("running", func(*control.Status) bool { return true })
		}
		time.Sleep(time.Duration(rnd.IntN(400)) * time.Millisecond)
		if err := a.signalAndWait(syscall.SIGKILL); err == nil || errors.Is(err, os.ErrProcessDone) {
			t.Fatalf("the agent exited before it was killed: %v\n%s", err, a.output.b)
		}
	}
	cancel()
	writer.Wait()
	if writeErr != nil {
		t.Fatal(writeErr)
	}
	a := startAgent(t, dir, inputs)
	s := a.awaitStatus("running", func(s *control.Status) bool { return len(s.Inputs) == 3 })
	if i := s.Inputs[1]; i.Of != s.Inputs[0].ID || i.ID != "file:"+filepath.Join(logs, "dovecot.log") {
		t.Errorf("inputs %+v", s.Inputs)
	}
	stopAndCompareScores(t, h, a)
}

// stopAndCompareScores waits until the agent has read all lines and stops it. It then compares the saved scores with
// those of a single pass over all lines.
func stopAndCompareScores(t *testing.T, h *agenttest.BusyHost, a *agentProcess) {
	t.Helper()
	h.Rotate = false
	// Each log ends with a line from a unique source. Once the agent has a record of that source, it has read all
	// earlier lines.
	last := []netip.Addr{netip.MustParseAddr("109.0.0.1"), netip.MustParseAddr("109.0.0.2")}
	err := h.Write("mail.log", fmt.Sprintf("postfix/postscreen[7]: PREGREET 11 after 0.07 from [%s]:4711: EHLO User", last[0]))
	if err == nil {
		err = h.Write("dovecot.log", fmt.Sprintf("dovecot: auth: passwd-file(last@example.org,%s): Password mismatch", last[1]))
	}
	if err != nil {
		t.Fatal(err)
	}
	h.Close()
	a.awaitStatus("at the end of both logs", func(*control.Status) bool {
		return !slices.ContainsFunc(last, func(x netip.Addr) bool {
			var w control.Why
			err := control.NewClient(filepath.Join(a.dir, "sock"), 5*time.Second).Get(t.Context(), "/v1/why", url.Values{"prefix": {x.String()}}, &w)
			return err != nil || w.Known == nil
		})
	})
	if err := a.signalAndWait(syscall.SIGTERM); err != nil {
		t.Fatalf("%v\n%s", err, a.output.b)
	}
	compareSavedScores(t, a.state, h)
}

// compareSavedScores compares the scores in a state file with those of a single pass over all lines.
func compareSavedScores(t *testing.T, state string, h *agenttest.BusyHost) {
	t.Helper()
	now := time.Now()
	st, _, err := store.Open(state, now)
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	var seed uint64
	type record struct{ k, v []byte }
	var scores []record
	err = st.Load(store.LoadFuncs{
		Entry:       func(block.Entry) {},
		BadEntry:    func(err error) { t.Error(err) },
		Checkpoint:  func(string, []byte) {},
		ScoreRecord: func(k, v []byte) { scores = append(scores, record{slices.Clone(k), slices.Clone(v)}) },
		Extra: func(name string, v []byte) {
			if name == "seed" {
				seed = binary.BigEndian.Uint64(v)
			}
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	cfg := agenttest.BusyConfig()
	got := score.New(score.NewConfig(cfg.Scoring, seed))
	for _, s := range scores {
		if err := got.Load(s.k, s.v); err != nil {
			t.Fatal(err)
		}
	}
	events := agenttest.CompareScores(t, got.Lookup, h.ScoreInOnePass(cfg, seed, now), now)
	t.Logf("%d lines, %d and %d rotations, %d events of %d sources", len(h.Lines), h.Rotations["mail.log"], h.Rotations["dovecot.log"], events, agenttest.BusySources)
	if events < 500 {
		t.Errorf("got only %d events, want at least 500", events)
	}
}
