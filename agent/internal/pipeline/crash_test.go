package pipeline_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// crashAgent is an agent for crash tests: the test feeds it log lines and decides when it saves.
type crashAgent struct {
	t *testing.T
	*agenttest.Agent
	linesRead map[string]int // number of lines read from each log
}

const (
	mailLogInput    = "file:/log/mail.log"
	dovecotLogInput = "file:/log/dovecot.log"
)

// openCrashAgent starts an agent with the given state file content.
func openCrashAgent(t *testing.T, state []byte) *crashAgent {
	t.Helper()
	d := agenttest.Open(t, state, agenttest.Config(func(c *config.Config) {
		c.Weights = agenttest.BusyConfig().Weights
		c.Logs.Inputs = append(c.Logs.Inputs, config.Log{File: c.Logs.Inputs[0].File + "2"}) // the parser must expect several logs
		if err := os.WriteFile(c.Logs.Inputs[1].File, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}))
	if len(d.Warnings.All()) > 0 {
		t.Fatal(d.Warnings.All())
	}
	c := &crashAgent{t: t, Agent: d, linesRead: map[string]int{}}
	for id, m := range d.Checkpoints {
		var n int
		if err := json.Unmarshal(m, &n); err != nil {
			t.Fatal(err)
		}
		c.linesRead[id] = n
	}
	return c
}

// state returns the content of the state file.
func (c *crashAgent) state() []byte {
	c.t.Helper()
	b, err := os.ReadFile(c.Config.StatePath)
	if err != nil {
		c.t.Fatal(err)
	}
	return b
}

// readRemaining processes the rest of the logs in batches of a few lines, and calls after following each batch. One log
// may get far ahead of the other.
func (c *crashAgent) readRemaining(logs map[string][]string, rnd *rand.Rand, after func()) {
	ahead := 1 + rnd.IntN(40)
	for limit := 0; c.linesRead[mailLogInput] < len(logs[mailLogInput]) || c.linesRead[dovecotLogInput] < len(logs[dovecotLogInput]); limit += ahead {
		for _, i := range rnd.Perm(2) {
			id := []string{mailLogInput, dovecotLogInput}[i]
			for end := min(len(logs[id]), limit+rnd.IntN(ahead)); c.linesRead[id] < end; {
				n := min(1+rnd.IntN(6), end-c.linesRead[id])
				b := stream.Batch{Input: id, ReadTime: time.Now()}
				for _, l := range logs[id][c.linesRead[id] : c.linesRead[id]+n] {
					b.Lines = append(b.Lines, []byte(l))
				}
				c.linesRead[id] += n
				b.Checkpoint = fmt.Append(nil, c.linesRead[id])
				c.Pipeline.Process(&b)
				after()
			}
		}
	}
}

// TestScoresSurviveCrashAtEverySave reads two logs that report the same logins, and simulates a crash after each save
// and during it: with half of the pages written, or with all pages except the file header. The next agent reads the
// logs in a different order. Each source must end up with the same score as without a crash.
func TestScoresSurviveCrashAtEverySave(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	seed := seeds.ForTest(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	h := agenttest.NewBusyHost("", rnd)
	for range 60 {
		if err := h.Session(); err != nil {
			t.Fatal(err)
		}
	}
	logs := map[string][]string{}
	for i, l := range h.Lines {
		id := "file:/log/" + h.Logs[i]
		logs[id] = append(logs[id], l)
	}

	for _, every := range []int{1, 4} { // batches between two saves
		first := openCrashAgent(t, nil)
		files := [][]byte{first.state()}
		first.Commit(t) // persists the hash seed
		files = append(files, first.state())
		n := 0
		first.readRemaining(logs, rnd, func() {
			n++
			if n%every == 0 {
				first.Commit(t)
				files = append(files, first.state())
			}
		})
		seedOf := first.State.Seed()
		first.State.Close()

		page := os.Getpagesize()
		for k, file := range files {
			cases := map[string][]byte{"after": file}
			if k > 1 {
				before := files[k-1]
				staleHeader := bytes.Clone(file)
				copy(staleHeader[:2*page], before[:2*page])
				cases["before its head"] = staleHeader
				half := bytes.Clone(before)
				for i := 2 * page; i+page <= len(before); i += page {
					if rnd.IntN(2) == 0 {
						copy(half[i:i+page], file[i:i+page])
					}
				}
				cases["in the midst of"] = half
			}
			for name, file := range cases {
				c := openCrashAgent(t, file)
				if k > 0 && c.State.Seed() != seedOf {
					t.Fatalf("save %d: the seed has changed", k)
				}
				c.readRemaining(logs, rnd, func() {})
				c.Commit(t)
				c.State.Close()
				now := time.Now()
				last := openCrashAgent(t, c.state()) // verify the final content of the state file
				want := h.ScoreInOnePass(agenttest.BusyConfig(), last.State.Seed(), now)
				events := agenttest.CompareScores(t, last.LookupScore, want, now)
				last.State.Close()
				if events < 30 {
					t.Errorf("only %d events", events)
				}
				if t.Failed() {
					t.Fatalf("killed %s save %d of %d, %d batches each", name, k, len(files), every)
				}
			}
		}
		t.Logf("%d saves, %d lines", len(files), len(h.Lines))
	}
}
