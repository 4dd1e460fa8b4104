package store

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

var t0 = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

func testEntry(i int) block.Entry {
	a := netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)})
	return block.Entry{
		Origin: "mx1",
		Prefix: netip.PrefixFrom(a, 32),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Since:  t0,
		Until:  t0.Add(72 * time.Hour),
		Stamp:  block.StampAt(t0) + block.Stamp(i),
		Seq:    uint64(i + 1),
		Hits:   10,
	}
}

type fileContents struct {
	entries     []block.Entry
	badEntries  int
	scores      map[string]string
	checkpoints map[string]string
	extra       map[string]string
}

func loadAll(t *testing.T, s *Store) fileContents {
	t.Helper()
	c := fileContents{scores: map[string]string{}, checkpoints: map[string]string{}, extra: map[string]string{}}
	err := s.Load(LoadFuncs{
		Entry:       func(e block.Entry) { c.entries = append(c.entries, e) },
		BadEntry:    func(error) { c.badEntries++ },
		LegacyScore: func(k, v []byte) { c.scores[string(k)] = string(v) },
		Checkpoint:  func(id string, m []byte) { c.checkpoints[id] = string(m) },
		Extra:       func(n string, v []byte) { c.extra[n] = string(v) },
	})
	if err != nil {
		t.Fatal(err)
	}
	slices.Reverse(c.entries) // restore the order in which they were written
	return c
}

// If the file has more blocks than the table can hold, the newest ones are loaded.
func TestLoadKeepsNewestEntriesWhenTableIsFull(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	var b Batch
	for i := range 300 {
		b.Entries = append(b.Entries, testEntry(i))
	}
	if err := s.Commit(&b); err != nil {
		t.Fatal(err)
	}
	table := block.New(block.Options{Origin: "mx1", MaxEntries: 100})
	full := 0
	err := s.Load(LoadFuncs{
		Entry: func(e block.Entry) {
			if _, err := table.Load(e); errors.Is(err, block.ErrFull) {
				full++
			}
		},
		Extra:      func(string, []byte) {},
		Checkpoint: func(string, []byte) {},
	})
	if err != nil || full != 200 || !table.Contains(&b.Entries[299]) || !table.Contains(&b.Entries[200]) || table.Contains(&b.Entries[199]) {
		t.Errorf("%v, %d did not fit", err, full)
	}
}

func mustOpen(t *testing.T, path string) *Store {
	t.Helper()
	s, quarantined, err := Open(path, t0)
	if err != nil || quarantined != "" {
		t.Fatalf("open: %v, quarantined %q", err, quarantined)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

func TestCommittedBatchIsLoadedAfterReopen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "deep", "state.db")
	s := mustOpen(t, path)
	p := netip.MustParsePrefix("198.18.0.1/32")
	err := s.Commit(&Batch{
		Entries:      []block.Entry{testEntry(1), testEntry(2)},
		LegacyScores: map[string][]byte{"k": []byte("v")},
		Checkpoints:  map[string][]byte{"file:/x": []byte("m1")},
		Extra:        map[string][]byte{"seed": []byte("s")},
		Evidence:     map[netip.Prefix][]byte{p: []byte("{}")},
		Audit:        []Audit{{Time: t0, Who: "root", Action: "block", Prefix: p}},
	})
	if err != nil {
		t.Fatal(err)
	}
	size := s.Size()
	if err := s.Commit(&Batch{}); err != nil || s.Size() != size {
		t.Errorf("an empty batch wrote something: %v", err)
	}
	s.Close()
	if fi, err := os.Stat(path); err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("the file's mode is %v, %v", fi.Mode(), err)
	}
	s = mustOpen(t, path)
	c := loadAll(t, s)
	if len(c.entries) != 2 || c.entries[0] != testEntry(1) || c.scores["k"] != "v" || c.checkpoints["file:/x"] != "m1" || c.extra["seed"] != "s" {
		t.Errorf("read back %+v", c)
	}
	if e, err := s.Evidence(p); err != nil || string(e) != "{}" {
		t.Errorf("evidence %q, %v", e, err)
	}
	h, err := s.History(netip.MustParsePrefix("198.18.0.0/16"), 10)
	if err != nil || len(h) != 1 || h[0].Who != "root" {
		t.Errorf("history %+v, %v", h, err)
	}
	if h, _ := s.History(netip.MustParsePrefix("203.0.113.1/32"), 10); len(h) != 0 {
		t.Errorf("history of another address: %+v", h)
	}
	if err := s.Commit(&Batch{Checkpoints: map[string][]byte{"file:/x": nil}, Extra: map[string][]byte{"seed": nil}}); err != nil {
		t.Fatal(err)
	}
	if c := loadAll(t, s); len(c.checkpoints) != 0 || len(c.extra) != 0 {
		t.Errorf("not deleted: %+v", c)
	}
}

func TestSecondOpenReturnsErrLocked(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(1)}}); err != nil {
		t.Fatal(err)
	}
	if _, quarantined, err := Open(path, t0); !errors.Is(err, ErrLocked) || quarantined != "" {
		t.Errorf("second open: %v, quarantined %q", err, quarantined)
	}
}

func TestDamagedFileIsQuarantined(t *testing.T) {
	whole := filepath.Join(t.TempDir(), "whole.db")
	s := mustOpen(t, whole)
	for i := range 200 {
		if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(i)}}); err != nil {
			t.Fatal(err)
		}
	}
	s.Close()
	good, err := os.ReadFile(whole)
	if err != nil {
		t.Fatal(err)
	}
	damage := map[string]func() []byte{
		"text":     func() []byte { return []byte("this is no state file\n") },
		"empty":    nil,
		"cut":      func() []byte { return good[:len(good)/2] },
		"cut page": func() []byte { return good[:len(good)-4096*2] },
		"zeroes":   func() []byte { return make([]byte, len(good)) },
		"noise": func() []byte {
			b := append([]byte(nil), good...)
			for i := 2 * 4096; i < len(b); i += 7 {
				b[i] ^= 0x5a
			}
			return b
		},
	}
	for name, f := range damage {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "state.db")
			var b []byte
			if f != nil {
				b = f()
			}
			if err := os.WriteFile(path, b, 0o600); err != nil {
				t.Fatal(err)
			}
			s, quarantined, err := Open(path, t0)
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			if f == nil { // an agent that is killed during its first start leaves an empty file
				if quarantined != "" {
					t.Errorf("an empty file was quarantined as %s", quarantined)
				}
				return
			}
			if name == "cut page" && quarantined == "" {
				return // the truncated pages may have been free
			}
			if kept, err := os.ReadFile(quarantined); err != nil || string(kept) != string(b) {
				t.Errorf("the damaged file was not kept: %v", err)
			}
			if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(1)}}); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestFileOfOtherVersionIsNotQuarantined(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	if err := s.setVersion("2"); err != nil {
		t.Fatal(err)
	}
	s.Close()
	if _, quarantined, err := Open(path, t0); !errors.Is(err, ErrVersion) || quarantined != "" {
		t.Errorf("%v, quarantined %q", err, quarantined)
	}
}

// addGarbage commits rounds versions of n entries, so that a compaction is due.
func addGarbage(t *testing.T, s *Store, n, rounds int) {
	t.Helper()
	for round := range rounds {
		b := Batch{LegacyScores: map[string][]byte{}, Evidence: map[netip.Prefix][]byte{}}
		for i := range n {
			e := testEntry(i)
			e.Seq += uint64(round * n)
			b.Entries = append(b.Entries, e)
			b.LegacyScores[strconv.Itoa(i)] = []byte{1}
			b.Evidence[e.Prefix] = []byte("{}")
		}
		if err := s.Commit(&b); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCompactRemovesSupersededAndExpiredRecords(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	s.maxCompactKeys = 700 // forces several passes
	s.now = func() time.Time { return t0.Add(73 * time.Hour) }
	addGarbage(t, s, 1000, 13)
	n, err := s.Compact(1000, func(e *block.Entry) bool { return e.Prefix != testEntry(3).Prefix },
		func(p netip.Prefix) bool { return p != testEntry(7).Prefix })
	if want := 12*1000 + 2; err != nil || n != want {
		t.Errorf("removed %d, %v; want %d", n, err, want)
	}
	if err := s.Commit(&Batch{LegacyScores: map[string][]byte{"7": nil}}); err != nil {
		t.Fatal(err)
	}
	c := loadAll(t, s)
	if len(c.entries) != 999 || len(c.scores) != 999 {
		t.Errorf("left %d entries and %d scores", len(c.entries), len(c.scores))
	}
	for _, e := range c.entries {
		if e.Seq <= 12*1000 || e.Prefix == testEntry(3).Prefix {
			t.Fatalf("left %+v", e)
		}
	}
	if e, _ := s.Evidence(testEntry(7).Prefix); e != nil {
		t.Error("unwanted evidence was not removed")
	}
	if n, err := s.Compact(1000, func(*block.Entry) bool { t.Error("compacted again"); return true }, nil); n != 0 || err != nil {
		t.Errorf("second time: %d, %v", n, err)
	}
}

// Compact must not remove the committed record of an active block, even if the table has a newer uncommitted version or
// no version at all.
func TestCompactIgnoresUncommittedEntries(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	s.now = func() time.Time { return t0.Add(time.Hour) }
	tab := block.New(block.Options{Origin: "mx1"})
	manual := block.Entry{
		Prefix: netip.MustParsePrefix("203.0.113.7/32"),
		Kind:   block.Block,
		Cause:  block.Manual,
		Scope:  block.ScopeAll,
	}
	if _, err := tab.Apply(manual, t0); err != nil {
		t.Fatal(err)
	}
	if err := s.Commit(&Batch{Entries: tab.Drain()}); err != nil { // this version is acknowledged as durable
		t.Fatal(err)
	}
	addGarbage(t, s, 1000, 13)
	manual.Until = t0.Add(time.Minute)
	if _, err := tab.Apply(manual, t0.Add(time.Second)); err != nil { // this version is never committed
		t.Fatal(err)
	}
	for _, knows := range []func(*block.Entry) bool{tab.Contains, func(*block.Entry) bool { return false }} {
		s.obsoleteCount.Store(13_000)
		if _, err := s.Compact(100, knows, func(netip.Prefix) bool { return true }); err != nil {
			t.Fatal(err)
		}
		found := 0
		for _, e := range loadAll(t, s).entries {
			if e.Prefix == manual.Prefix {
				found++
			}
		}
		if found != 1 {
			t.Fatalf("%d records of the acknowledged block are left, want 1", found)
		}
	}
}

// Compact removes superseded records before expired ones, so that a crash in between cannot resurrect an older version.
func TestCompactNeverResurrectsOlderEntry(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	s.now = func() time.Time { return t0.Add(73 * time.Hour) }
	newer, older := testEntry(1), testEntry(1)
	newer.Seq += 5
	older.Until = t0.Add(160 * time.Hour)
	// A failed commit is retried after later ones, so the order of the records can differ from that of their HLC
	// timestamps.
	if err := s.Commit(&Batch{Entries: []block.Entry{newer, older}}); err != nil {
		t.Fatal(err)
	}
	addGarbage(t, s, 1, 0)
	s.obsoleteCount.Store(1 << 20)
	ended := 0
	_, err := s.Compact(1, func(e *block.Entry) bool {
		ended++
		if *e != newer {
			t.Errorf("superseded entry %+v still existed when expired ones were removed", e)
		}
		return false
	}, nil)
	if err != nil || ended != 1 || len(loadAll(t, s).entries) != 0 {
		t.Errorf("%v; %d expired, left %+v", err, ended, loadAll(t, s).entries)
	}
}

func TestAuditTrailSizeIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: long")
	}
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	p := netip.MustParsePrefix("198.18.0.1/32")
	for range 11 {
		b := Batch{}
		for range maxAuditRecords / 10 {
			b.Audit = append(b.Audit, Audit{Time: t0, Who: "agent", Action: "block", Prefix: p})
		}
		if err := s.Commit(&b); err != nil {
			t.Fatal(err)
		}
	}
	if h, err := s.History(p, 2*maxAuditRecords); err != nil || len(h) != maxAuditRecords {
		t.Errorf("%d records, %v; want %d", len(h), err, maxAuditRecords)
	}
}

// A child process commits batches and is killed at a random moment. Every acknowledged batch must be in the file, and
// no batch may be partial.
func TestCommitsAreAtomicAndDurableAcrossKill(t *testing.T) {
	if path := os.Getenv("MXSHIELD_STORE_CHILD"); path != "" {
		s, _, err := Open(path, t0)
		if err != nil {
			fmt.Println("error", err)
			os.Exit(1)
		}
		for i := 0; ; i++ {
			b := Batch{Checkpoints: map[string][]byte{"file:/x": []byte(strconv.Itoa(i))}}
			for j := range 5 {
				b.Entries = append(b.Entries, testEntry(i*5+j))
			}
			if err := s.Commit(&b); err != nil {
				fmt.Println("error", err)
				os.Exit(1)
			}
			fmt.Println(i)
		}
	}
	path := filepath.Join(t.TempDir(), "state.db")
	for round := range 5 {
		os.Remove(path)
		cmd := exec.Command(os.Args[0], "-test.run=^TestCommitsAreAtomicAndDurableAcrossKill$")
		cmd.Env = append(os.Environ(), "MXSHIELD_STORE_CHILD="+path)
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		acked := -1
		buf := make([]byte, 4096)
		var text strings.Builder
		for acked < 10+round*7 {
			n, err := out.Read(buf)
			if err != nil {
				t.Fatalf("the child ended early: %v %s", err, text.String())
			}
			text.Write(buf[:n])
			for line := range strings.Lines(text.String()) {
				if i, err := strconv.Atoi(strings.TrimSpace(line)); err == nil && strings.HasSuffix(line, "\n") {
					acked = max(acked, i)
				}
			}
		}
		if err := cmd.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		_ = cmd.Wait() // the error only reports the kill
		s := mustOpen(t, path)
		c := loadAll(t, s)
		checkpoint, err := strconv.Atoi(c.checkpoints["file:/x"])
		if err != nil || checkpoint < acked || len(c.entries) != (checkpoint+1)*5 || c.badEntries != 0 {
			t.Errorf("round %d: acknowledged %d, checkpoint %q, %d entries, %d bad", round, acked, c.checkpoints["file:/x"], len(c.entries), c.badEntries)
		}
		s.Close()
	}
}

func TestCompactKeepsUnblockBesideLifts(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	table := block.New(block.Options{Origin: "mx1"})
	for _, cause := range []block.Cause{block.NoCause, block.Dictionary, block.AuthBrute, block.Dictionary} {
		if _, err := table.Apply(block.Entry{Prefix: testEntry(1).Prefix, Kind: block.Clear, Cause: cause}, t0); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Commit(&Batch{Entries: table.Drain()}); err != nil {
		t.Fatal(err)
	}

	if _, err := s.compactNow(3, table.Contains, nil); err != nil {
		t.Fatal(err)
	}
	if got := loadAll(t, s).entries; len(got) != 3 {
		t.Errorf("entries after compaction = %+v, want the unblock and one lift for each cause", got)
	}
}
