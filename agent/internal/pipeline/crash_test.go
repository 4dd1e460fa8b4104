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
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// crashed is an agent that gets its lines from the test, and saves when the test wants it.
type crashed struct {
	t *testing.T
	*agenttest.Agent
	at map[string]int // how far each log has been read
}

const (
	crashMail    = "file:/log/mail.log"
	crashDovecot = "file:/log/dovecot.log"
)

// openCrashed starts an agent with the given content of the state file.
func openCrashed(t *testing.T, state []byte) *crashed {
	t.Helper()
	d := agenttest.Open(t, state, agenttest.Config(func(c *config.Config) {
		c.Weights = agenttest.BusyConfig().Weights
		c.Logs = append(c.Logs, config.Log{File: c.Logs[0].File + "2"}) // the parser must expect several logs
		if err := os.WriteFile(c.Logs[1].File, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}))
	if len(d.Warnings.All()) > 0 {
		t.Fatal(d.Warnings.All())
	}
	c := &crashed{t: t, Agent: d, at: map[string]int{}}
	for id, m := range d.Pipeline.Checkpoints() {
		var n int
		if err := json.Unmarshal(m, &n); err != nil {
			t.Fatal(err)
		}
		c.at[id] = n
	}
	return c
}

// state returns the content of the state file.
func (c *crashed) state() []byte {
	c.t.Helper()
	b, err := os.ReadFile(c.Config.State)
	if err != nil {
		c.t.Fatal(err)
	}
	return b
}

// readOn reads the rest of the logs in batches of a few lines. One log may be far ahead of the other. It calls after when a
// batch has been read.
func (c *crashed) readOn(logs map[string][]string, rnd *rand.Rand, after func()) {
	ahead := 1 + rnd.IntN(40)
	for limit := 0; c.at[crashMail] < len(logs[crashMail]) || c.at[crashDovecot] < len(logs[crashDovecot]); limit += ahead {
		for _, i := range rnd.Perm(2) {
			id := []string{crashMail, crashDovecot}[i]
			for end := min(len(logs[id]), limit+rnd.IntN(ahead)); c.at[id] < end; {
				n := min(1+rnd.IntN(6), end-c.at[id])
				b := tail.Batch{Input: id, Read: time.Now()}
				for _, l := range logs[id][c.at[id] : c.at[id]+n] {
					b.Lines = append(b.Lines, []byte(l))
				}
				c.at[id] += n
				b.Mark = fmt.Append(nil, c.at[id])
				c.Pipeline.Process(&b)
				after()
			}
		}
	}
}

// TestCrashAtEverySave: two logs report the same logins, and are read in batches. The agent dies after each save, and also
// during the save, when only half of the pages or all pages but the file's head are written. The next agent reads the logs in
// another order. Each source must have the score that it gets without a crash.
func TestCrashAtEverySave(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("skipped: long")
	}
	seed := seeds.Of(t)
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
		first := openCrashed(t, nil)
		files := [][]byte{first.state()}
		first.Commit(t) // the seed
		files = append(files, first.state())
		n := 0
		first.readOn(logs, rnd, func() {
			if n++; n%every == 0 {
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
				torn := bytes.Clone(file)
				copy(torn[:2*page], before[:2*page])
				cases["before its head"] = torn
				half := bytes.Clone(before)
				for i := 2 * page; i+page <= len(before); i += page {
					if rnd.IntN(2) == 0 {
						copy(half[i:i+page], file[i:i+page])
					}
				}
				cases["in the midst of"] = half
			}
			for name, file := range cases {
				c := openCrashed(t, file)
				if k > 0 && c.State.Seed() != seedOf {
					t.Fatalf("save %d: another seed", k)
				}
				c.readOn(logs, rnd, func() {})
				c.Commit(t)
				c.State.Close()
				now := time.Now()
				last := openCrashed(t, c.state()) // checks what the file has in the end
				want, events := h.CleanPass(agenttest.BusyConfig(), last.State.Seed(), now), 0
				last.Pipeline.WithScores(func(got *score.Scorer) { events = agenttest.CompareScores(t, got, want, now) })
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
