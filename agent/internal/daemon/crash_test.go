package daemon

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/scripts/seeds"
)

// crashed is an agent that gets its lines from the test, and saves when the test wants it.
type crashed struct {
	t *testing.T
	*agent
	at map[string]int // how far each log has been read
}

const (
	crashMail    = "file:/log/mail.log"
	crashDovecot = "file:/log/dovecot.log"
)

// openCrashed starts an agent from the state file in dir, as serve does.
func openCrashed(t *testing.T, dir string) *crashed {
	t.Helper()
	d := bareDaemon(t, nil)
	d.Config = busyConfig()
	d.Config.Senders, d.Node = nil, "test"
	d.Config.State = filepath.Join(dir, "state.db")
	for _, id := range []string{crashMail, crashDovecot} {
		d.Inputs.All = append(d.Inputs.All, tail.NewFile(strings.TrimPrefix(id, "file:"), tail.FileOptions{}))
	}
	marks, err := d.OpenState()
	if err != nil {
		t.Fatal(err)
	}
	if len(d.Alarms.All()) > 0 {
		t.Fatal(d.Alarms.All())
	}
	d.Judges = d.NewJudge()
	c := &crashed{t: t, agent: d, at: map[string]int{}}
	for id, m := range marks {
		var n int
		if err := json.Unmarshal(m, &n); err != nil {
			t.Fatal(err)
		}
		c.at[id] = n
	}
	d.NewParser()
	return c
}

func (c *crashed) save() {
	c.t.Helper()
	if err := c.Keeper.Commit(); err != nil {
		c.t.Fatal(err)
	}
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
				c.Take(&b)
				after()
			}
		}
	}
}

// TestCrashAtEverySave: two logs report the same logins, and are read in batches. The agent dies after each save, and also
// during the save, when only half of the pages or all pages but the file's head are written. The next agent reads the logs in
// another order. Each source must have the score that it gets without a crash.
func TestCrashAtEverySave(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: long")
	}
	seed := seeds.Of(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	h := &busyHost{rnd: rnd}
	for range 60 {
		if err := h.session(); err != nil {
			t.Fatal(err)
		}
	}
	logs := map[string][]string{}
	for i, l := range h.lines {
		id := "file:/log/" + h.logs[i]
		logs[id] = append(logs[id], l)
	}

	for _, every := range []int{1, 4} { // batches between two saves
		dir := t.TempDir()
		first := openCrashed(t, dir)
		state := func() []byte {
			b, err := os.ReadFile(first.Config.State)
			if err != nil {
				t.Fatal(err)
			}
			return b
		}
		files := [][]byte{state()}
		first.save() // the seed
		files = append(files, state())
		n := 0
		first.readOn(logs, rnd, func() {
			if n++; n%every == 0 {
				first.save()
				files = append(files, state())
			}
		})
		seedOf := first.Keeper.Seed
		first.Keeper.Store.Close()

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
				dir := t.TempDir()
				if err := os.WriteFile(filepath.Join(dir, "state.db"), file, 0o600); err != nil {
					t.Fatal(err)
				}
				c := openCrashed(t, dir)
				if k > 0 && c.Keeper.Seed != seedOf {
					t.Fatalf("save %d: another seed", k)
				}
				c.readOn(logs, rnd, func() {})
				c.save()
				c.Keeper.Store.Close()
				now := time.Now()
				last := openCrashed(t, dir) // checks what the file has in the end
				events := compareScores(t, last.Scorer, h.cleanPass(busyConfig(), last.Keeper.Seed, now), now)
				last.Keeper.Store.Close()
				if events < 30 {
					t.Errorf("only %d events", events)
				}
				if t.Failed() {
					t.Fatalf("killed %s save %d of %d, %d batches each", name, k, len(files), every)
				}
			}
		}
		t.Logf("%d saves, %d lines", len(files), len(h.lines))
	}
}
