package pipeline_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// crashAgent is an agent for crash tests: the test feeds it log lines and decides when it saves.
type crashAgent struct {
	t *testing.T
	*agenttest.Agent
	linesRead map[string]int // number of lines read from each log
}

// openCrashAgent starts an agent with the given state file content. Its two logs are empty files in logDir. They must
// keep their paths across restarts, or the agent takes one for the replacement of another.
func openCrashAgent(t *testing.T, logDir string, state []byte) *crashAgent {
	t.Helper()
	agent := agenttest.Open(t, state, agenttest.Config(func(c *config.Config) {
		c.Weights = agenttest.BusyConfig().Weights
		c.Logs.Inputs = []config.Log{{File: logDir + "/mail.log"}, {File: logDir + "/dovecot.log"}}
		for _, log := range c.Logs.Inputs {
			if err := os.WriteFile(log.File, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}))
	if warnings := agent.Warnings.All(); len(warnings) > 0 {
		t.Fatalf("the agent started with the warnings %q, want none", warnings)
	}

	c := &crashAgent{t: t, Agent: agent, linesRead: map[string]int{}}
	for id, checkpoint := range agent.Checkpoints {
		var n int
		if err := json.Unmarshal(checkpoint, &n); err != nil {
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
	isUnread := func(id string) bool { return c.linesRead[id] < len(logs[id]) }
	mailLogInput := "file:" + c.Config.Logs.Inputs[0].File
	dovecotLogInput := "file:" + c.Config.Logs.Inputs[1].File
	ahead := 1 + rnd.IntN(40)

	for limit := 0; isUnread(mailLogInput) || isUnread(dovecotLogInput); limit += ahead {
		for _, i := range rnd.Perm(2) {
			id := []string{mailLogInput, dovecotLogInput}[i]
			end := min(len(logs[id]), limit+rnd.IntN(ahead))
			for c.linesRead[id] < end {
				n := min(1+rnd.IntN(6), end-c.linesRead[id])
				c.readBatch(id, logs[id][c.linesRead[id]:][:n])
				after()
			}
		}
	}
}

// readBatch processes the next lines of a log.
func (c *crashAgent) readBatch(id string, lines []string) {
	c.linesRead[id] += len(lines)
	batch := stream.Batch{Input: id, ReadTime: time.Now(), Checkpoint: fmt.Append(nil, c.linesRead[id])}
	for _, line := range lines {
		batch.Lines = append(batch.Lines, []byte(line))
	}
	c.Pipeline.Process(&batch)
}

// interruptedSaves returns the state files that a crash can leave while a save changes before into after.
func interruptedSaves(before, after []byte, rnd *rand.Rand) map[string][]byte {
	page := os.Getpagesize()
	headerSize := 2 * page // bbolt's two meta pages, which it writes last

	// All pages but the header are new.
	staleHeader := bytes.Clone(after)
	copy(staleHeader[:headerSize], before[:headerSize])

	// A random half of the other pages are new.
	half := bytes.Clone(before)
	for i := headerSize; i+page <= len(before); i += page {
		if rnd.IntN(2) == 0 {
			copy(half[i:i+page], after[i:i+page])
		}
	}
	return map[string][]byte{"before the header of": staleHeader, "in the middle of": half}
}

// TestScoresSurviveCrashAtEverySave reads two logs that report the same logins, and simulates a crash after each save
// and during it: with half of the pages written, or with all pages except the file header. The next agent reads the
// logs in a different order. Each source must end up with the same score as without a crash.
func TestScoresSurviveCrashAtEverySave(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()

	seed := seeds.ForTest(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	host := agenttest.NewBusyHost("", rnd)
	for range 60 {
		if err := host.Session(); err != nil {
			t.Fatal(err)
		}
	}

	logDir := t.TempDir()
	logs := map[string][]string{}
	for i, line := range host.Lines {
		id := "file:" + logDir + "/" + host.Logs[i]
		logs[id] = append(logs[id], line)
	}

	for _, every := range []int{1, 4} { // batches between two saves
		// Read the logs once, and keep the state file after each save.
		first := openCrashAgent(t, logDir, nil)
		files := [][]byte{first.state()}
		first.Commit(t) // persists the hash seed
		files = append(files, first.state())

		batches := 0
		first.readRemaining(logs, rnd, func() {
			batches++
			if batches%every == 0 {
				first.Commit(t)
				files = append(files, first.state())
			}
		})
		hashSeed := first.State.Seed()
		first.State.Close()

		// Continue from each of those files.
		for k, file := range files {
			cases := map[string][]byte{"after": file}
			if k > 1 {
				maps.Copy(cases, interruptedSaves(files[k-1], file, rnd))
			}

			for name, file := range cases {
				resumed := openCrashAgent(t, logDir, file)
				if k > 0 && resumed.State.Seed() != hashSeed {
					t.Fatalf("after save %d, the seed is %v, want %v", k, resumed.State.Seed(), hashSeed)
				}

				resumed.readRemaining(logs, rnd, func() {})
				resumed.Commit(t)
				resumed.State.Close()

				now := time.Now()
				last := openCrashAgent(t, logDir, resumed.state()) // verify the final content of the state file
				want := host.ScoreInOnePass(agenttest.BusyConfig(), last.State.Seed(), now)
				events := agenttest.CompareScores(t, last.LookupScore, want, now)
				last.State.Close()

				if events < 30 {
					t.Errorf("compared %d events, want at least 30", events)
				}
				if t.Failed() {
					t.Fatalf("the agent was killed %s save %d of %d, with %d batches per save",
						name, k, len(files), every)
				}
			}
		}
		t.Logf("%d saves, %d lines", len(files), len(host.Lines))
	}
}
