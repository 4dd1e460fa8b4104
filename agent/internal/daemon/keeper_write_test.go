package daemon

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// attacker returns source number i of attackLines.
func attacker(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{byte(20 + i%60), byte(i / 60 % 251), byte(i / 60 / 251 % 251), byte(i / 60 / 251 / 251)}) // each in another /24
}

// attackLines returns one offence of each of n sources. Each offence is enough for a block.
func attackLines(from, n int) (lines [][]byte) {
	now := time.Now().UTC().Format("2006-01-02T15:04:05.000000+00:00")
	for i := from; i < from+n; i++ {
		lines = append(lines, fmt.Appendf(nil, "%s mx1 postfix/smtpd[9]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <trap@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.com> to=<trap@example.org> proto=ESMTP helo=<h>",
			now, attacker(i)))
	}
	return lines
}

func openTrapped(t testing.TB, dir string) *agent {
	d := bareDaemon(t, nil)
	d.Config.Traps = new(maillog.Traps)
	if err := d.Config.Traps.Add("trap@example.org"); err != nil {
		t.Fatal(err)
	}
	d.Node = "test"
	d.Config.State = filepath.Join(dir, "state.db")
	d.OpenFeeds()
	if _, err := d.OpenState(); err != nil {
		t.Fatal(err)
	}
	d.Judges = d.NewJudge()
	d.NewParser()
	t.Cleanup(func() { d.Keeper.Store.Close() })
	return d
}

// onDisk starts another agent from a copy of the present state file, as after a kill.
func (d *agent) onDisk(t *testing.T) *agent {
	t.Helper()
	b, err := os.ReadFile(d.Config.State)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "state.db"), b, 0o600); err != nil {
		t.Fatal(err)
	}
	return openTrapped(t, dir)
}

// TestHandBeforeQueue: a change by a person is on disk while many blocks still wait, and it survives a kill.
func TestHandBeforeQueue(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	d.Take(&tail.Batch{Input: "file:/log", Lines: attackLines(0, 100), Mark: []byte("1")})
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	for i := range 5 {
		d.Take(&tail.Batch{Input: "file:/log", Lines: attackLines(100+i*100, 100), Mark: []byte("2")})
		d.Keeper.Cut()
	}
	innocent, other := netip.PrefixFrom(attacker(7), 32), netip.PrefixFrom(attacker(8), 32)
	if _, err := api.New(d.Office, nil, nil).Unblock("root", []netip.Prefix{innocent}, 0, "a customer"); err != nil {
		t.Fatal(err)
	}
	next := d.onDisk(t)
	now := time.Now()
	if n := next.Table.Count(now).Blocks; n != 99 {
		t.Fatalf("%d blocks are on disk: the answer waited for them", n)
	}
	if next.Table.Decide(innocent, now).Drop || !next.Table.Decide(other, now).Drop {
		t.Errorf("after a kill: %+v and %+v", next.Table.Decide(innocent, now), next.Table.Decide(other, now))
	}
	if a, ok := next.Scorer.Lookup(innocent.Addr(), now); ok && a.Evidence.Score > 0 {
		t.Errorf("after a kill it has its old score of %.0f again", a.Evidence.Score)
	}
	if h, err := next.Keeper.Store.History(innocent, 10); err != nil || len(h) != 2 || h[0].Action != "unblock" {
		t.Errorf("history: %v, %v", h, err)
	}

	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	next = d.onDisk(t)
	if n := next.Table.Count(now).Blocks; n != 599 {
		t.Errorf("%d blocks, not 599", n)
	}
	if next.Keeper.Resets() != nil {
		t.Errorf("scores are reset again at each start: %v", next.Keeper.Resets())
	}
}

// TestHistoryInOrder: a source is blocked and unblocked at once. The history shows both in this order.
func TestHistoryInOrder(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	d.Take(&tail.Batch{Input: "file:/log", Lines: attackLines(0, 1), Mark: []byte("1")})
	p := netip.MustParsePrefix("20.0.0.0/32")
	if _, err := api.New(d.Office, nil, nil).Unblock("root", []netip.Prefix{p}, 0, ""); err != nil {
		t.Fatal(err)
	}
	for range 2 { // first in memory, then on disk
		h, err := d.Keeper.History(p, 10)
		if err != nil || len(h) != 2 || h[0].Action != "unblock" || h[1].Action != "block" {
			t.Errorf("history: %v, %v", h, err)
		}
		if err := d.Keeper.Commit(); err != nil {
			t.Fatal(err)
		}
	}
}

// TestStateLostWhileRunning: somebody truncates the state file of a running agent. The agent writes all blocks into a new file.
func TestStateLostWhileRunning(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	d.Take(&tail.Batch{Input: "file:/log", Lines: attackLines(0, 400), Mark: []byte("1")})
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(d.Config.State, 8192); err != nil {
		t.Fatal(err)
	}
	if _, err := api.New(d.Office, nil, nil).Why(netip.MustParsePrefix("20.7.0.0/32")); err != nil {
		t.Errorf("why: %v", err)
	}
	if _, err := api.New(d.Office, nil, nil).Block("root", netip.MustParsePrefix("198.18.0.1/32"), 0, true, ""); err != nil {
		t.Errorf("block: %v", err)
	}
	next := d.onDisk(t)
	if n := next.Table.Count(time.Now()).Blocks; n != 401 || next.Keeper.Seed != d.Keeper.Seed {
		t.Errorf("%d blocks are in the new file, seed %d for %d", n, next.Keeper.Seed, d.Keeper.Seed)
	}
	if d.Alarms.All()["state"] == "" {
		t.Error("nothing tells of it")
	}
}

// TestLinePanics: a line that causes a panic is skipped and counted, and status shows it. The next line counts.
func TestLinePanics(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	scorer := d.Scorer
	d.Scorer = nil // causes a panic at every event
	d.Take(&tail.Batch{Input: "file:/log", Lines: attackLines(0, 3), Mark: []byte("1")})
	d.Scorer = scorer
	d.Take(&tail.Batch{Input: "file:/log", Lines: attackLines(3, 1), Mark: []byte("2")})
	if n := d.Table.Count(time.Now()).Blocks; n != 1 {
		t.Errorf("%d blocks", n)
	}
	if n := d.Mishaps.Counts()["log line"]; n != 3 {
		t.Errorf("%d lines were skipped", n)
	}
}
