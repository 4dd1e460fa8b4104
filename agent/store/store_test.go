package store

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var t0 = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

// afterTestEntriesExpire is an hour after the end of the blocks from testEntry.
var afterTestEntriesExpire = t0.Add(73 * time.Hour)

// testEntry returns a block of a different address for each i. It lasts for 72 hours from t0.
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

// fileContents holds the records that loadAll has read from a store.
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
		Entry:      func(e block.Entry) { c.entries = append(c.entries, e) },
		BadEntry:   func(error) { c.badEntries++ },
		Checkpoint: func(id string, m []byte) { c.checkpoints[id] = string(m) },
		Extra:      func(n string, v []byte) { c.extra[n] = string(v) },
	})
	if err != nil {
		t.Fatal(err)
	}
	err = s.view(func(tx *bolt.Tx) error {
		visitRecords(tx, bucketScores, func(k, v []byte) { c.scores[string(k)] = string(v) })
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}

	slices.Reverse(c.entries) // restore the order in which they were written
	return c
}

// wantContents compares all records of a store.
func wantContents(t *testing.T, when string, s *Store, want fileContents) {
	t.Helper()
	sameEntry := cmp.Comparer(func(a, b block.Entry) bool { return a == b })
	if diff := cmp.Diff(want, loadAll(t, s), cmp.AllowUnexported(fileContents{}), sameEntry); diff != "" {
		t.Errorf("%s: contents mismatch (-want +got):\n%s", when, diff)
	}
}

func wantEntryCount(t *testing.T, when string, s *Store, want int) {
	t.Helper()
	if got := len(loadAll(t, s).entries); got != want {
		t.Errorf("%s: the file has %d entries, want %d", when, got, want)
	}
}

func mustOpen(t *testing.T, path string) *Store {
	t.Helper()
	s, quarantined, err := Open(path, t0)
	if err != nil || quarantined != "" {
		t.Fatalf("Open returned the error %v and quarantined %q, want neither", err, quarantined)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// wantOpenFails checks that Open fails without quarantining the file, and returns the error.
func wantOpenFails(t *testing.T, path string) error {
	t.Helper()
	s, quarantined, err := Open(path, t0)
	if s != nil || err == nil {
		t.Fatalf("Open returned a store and the error %v, want only an error", err)
	}
	if quarantined != "" {
		t.Errorf("Open moved the file to %s, want it left in place", quarantined)
	}
	return err
}

func mustCommit(t *testing.T, s *Store, b *Batch) {
	t.Helper()
	if err := s.Commit(b); err != nil {
		t.Fatalf("Commit: %v", err)
	}
}

func commitEntries(t *testing.T, s *Store, entries ...block.Entry) {
	t.Helper()
	mustCommit(t, s, &Batch{Entries: entries})
}

func mustHistory(t *testing.T, s *Store, p netip.Prefix, limit int) []Audit {
	t.Helper()
	records, err := s.History(p, limit)
	if err != nil {
		t.Fatalf("History(%s): %v", p, err)
	}
	return records
}

// noLimit is a limit for History that no test reaches.
const noLimit = 1 << 30

// wholeHistory returns the audit records of all prefixes, the newest first.
func wholeHistory(t *testing.T, s *Store) []Audit {
	t.Helper()
	return mustHistory(t, s, netip.Prefix{}, noLimit)
}

// These are arguments for Compact.
func keepAllEntries(*block.Entry) bool  { return true }
func keepAllEvidence(netip.Prefix) bool { return true }

// writeStateFile creates a file with the given content in a temporary directory, and returns its path.
func writeStateFile(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "state.db")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func mustReadFile(t *testing.T, path string) []byte {
	t.Helper()
	content, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return content
}

// wantPrivateFile checks that only the owner can read the file.
func wantPrivateFile(t *testing.T, path string) {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("mode of %s = %#o, want 0600", path, got)
	}
}

// If the file has more blocks than the table can hold, the newest ones are loaded.
func TestLoadKeepsNewestEntriesWhenTableIsFull(t *testing.T) {
	const stored, capacity = 300, 100
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	var b Batch
	for i := range stored {
		b.Entries = append(b.Entries, testEntry(i))
	}
	mustCommit(t, s, &b)

	table := block.New(block.Options{Origin: "mx1", MaxEntries: capacity})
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
	if err != nil {
		t.Fatalf("Load: %v", err)
	}

	if full != stored-capacity {
		t.Errorf("%d entries did not fit into the table, want %d", full, stored-capacity)
	}
	const newest, oldestLoaded = stored - 1, stored - capacity
	for i, want := range map[int]bool{newest: true, oldestLoaded: true, oldestLoaded - 1: false} {
		if got := table.Contains(&b.Entries[i]); got != want {
			t.Errorf("the table contains entry %d: %t, want %t", i, got, want)
		}
	}
}

func TestCommittedBatchIsLoadedAfterReopen(t *testing.T) {
	path := filepath.Join(t.TempDir(), "deep", "state.db")
	s := mustOpen(t, path)
	p := netip.MustParsePrefix("198.18.0.1/32")
	mustCommit(t, s, &Batch{
		Entries:         []block.Entry{testEntry(1), testEntry(2)},
		SecondaryScores: map[string][]byte{"k": []byte("v")},
		Checkpoints:     map[string][]byte{"file:/x": []byte("m1")},
		Extra:           map[string][]byte{"seed": []byte("s")},
		Evidence:        map[netip.Prefix][]byte{p: []byte("{}")},
		Audit:           []Audit{{Time: t0, Who: "root", Action: "block", Prefix: p}},
	})
	size := s.Size()
	mustCommit(t, s, &Batch{})
	if s.Size() != size {
		t.Errorf("after an empty batch, the file has %d bytes, want %d", s.Size(), size)
	}
	s.Close()
	wantPrivateFile(t, path)

	// Every part of the batch is read back.
	s = mustOpen(t, path)
	want := fileContents{
		entries:     []block.Entry{testEntry(1), testEntry(2)},
		scores:      map[string]string{"k": "v"},
		checkpoints: map[string]string{"file:/x": "m1"},
		extra:       map[string]string{"seed": "s"},
	}
	wantContents(t, "after reopening", s, want)
	if got, err := s.EvidenceOf([]netip.Prefix{p}); err != nil || string(got[p]) != "{}" {
		t.Errorf("EvidenceOf(%s) = %q, %v, want {}", p, got[p], err)
	}
	if got := mustHistory(t, s, netip.MustParsePrefix("198.18.0.0/16"), 10); len(got) != 1 || got[0].Who != "root" {
		t.Errorf("history of the network = %+v, want one record by root", got)
	}
	if got := mustHistory(t, s, netip.MustParsePrefix("203.0.113.1/32"), 10); len(got) != 0 {
		t.Errorf("history of another address = %+v, want none", got)
	}

	// A nil value deletes its record.
	mustCommit(t, s, &Batch{Checkpoints: map[string][]byte{"file:/x": nil}, Extra: map[string][]byte{"seed": nil}})
	clear(want.checkpoints)
	clear(want.extra)
	wantContents(t, "after deleting", s, want)
}

func TestSecondOpenReturnsErrLocked(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	commitEntries(t, s, testEntry(1))

	if err := wantOpenFails(t, path); !errors.Is(err, ErrLocked) {
		t.Errorf("second Open = %v, want %v", err, ErrLocked)
	}
}

// withNoise returns a copy of a state file in which every seventh byte after the two meta pages is changed.
func withNoise(file []byte) []byte {
	noisy := slices.Clone(file)
	for i := 2 * os.Getpagesize(); i < len(noisy); i += 7 {
		noisy[i] ^= 0x5a
	}
	return noisy
}

// Open moves a damaged file aside unchanged, and returns a store that works.
func TestDamagedFileIsQuarantined(t *testing.T) {
	path := filepath.Join(t.TempDir(), "intact.db")
	s := mustOpen(t, path)
	for i := range 200 {
		commitEntries(t, s, testEntry(i))
	}
	s.Close()
	intact := mustReadFile(t, path)

	for _, tt := range []struct {
		name        string
		content     []byte
		mayBeIntact bool // the damage may have affected only free pages
	}{
		{name: "text", content: []byte("this is no state file\n")},
		{name: "second half cut off", content: intact[:len(intact)/2]},
		{name: "two pages cut off", content: intact[:len(intact)-2*os.Getpagesize()], mayBeIntact: true},
		{name: "zeros", content: make([]byte, len(intact))},
		{name: "noise", content: withNoise(intact)},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, quarantined, err := Open(writeStateFile(t, tt.content), t0)
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()

			if quarantined == "" {
				if !tt.mayBeIntact {
					t.Error("the file was not quarantined")
				}
				return
			}
			if !bytes.Equal(mustReadFile(t, quarantined), tt.content) {
				t.Errorf("the quarantined file %s differs from the damaged file, want it unchanged", quarantined)
			}
			commitEntries(t, s, testEntry(1))
		})
	}
}

// An agent that is killed during its first start leaves an empty file.
func TestEmptyFileIsNotQuarantined(t *testing.T) {
	s, quarantined, err := Open(writeStateFile(t, nil), t0)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	if quarantined != "" {
		t.Errorf("an empty file was quarantined as %s, want it used", quarantined)
	}
}

func TestFileOfOtherVersionIsNotQuarantined(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	if err := s.setVersion("2"); err != nil {
		t.Fatal(err)
	}
	s.Close()

	if err := wantOpenFails(t, path); !errors.Is(err, ErrVersion) {
		t.Errorf("Open = %v, want %v", err, ErrVersion)
	}
}

// This many versions of this many entries make a compaction due.
const garbageEntries, garbageVersions = 1000, 13

// commitVersions commits several versions of each of the first n test entries, with a score and evidence. The sequence
// numbers count up from 1.
func commitVersions(t *testing.T, s *Store, n, versions int) {
	t.Helper()
	for round := range versions {
		b := Batch{SecondaryScores: map[string][]byte{}, Evidence: map[netip.Prefix][]byte{}}
		for i := range n {
			e := testEntry(i)
			e.Seq += uint64(round * n)
			b.Entries = append(b.Entries, e)
			b.SecondaryScores[strconv.Itoa(i)] = []byte{1}
			b.Evidence[e.Prefix] = []byte("{}")
		}
		mustCommit(t, s, &b)
	}
}

func TestCompactRemovesSupersededAndExpiredRecords(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	s.maxCompactKeys = 700 // forces several passes
	s.now = func() time.Time { return afterTestEntriesExpire }
	commitVersions(t, s, garbageEntries, garbageVersions)
	if !s.isCompactionDue(garbageEntries) {
		t.Errorf("with %d versions of each entry, isCompactionDue = false, want true", garbageVersions)
	}

	// Besides the superseded versions, entry 3 and the evidence of entry 7 are to be removed.
	const superseded = (garbageVersions - 1) * garbageEntries
	inTable := func(e *block.Entry) bool { return e.Prefix != testEntry(3).Prefix }
	keepEvidence := func(p netip.Prefix) bool { return p != testEntry(7).Prefix }
	removed, err := s.Compact(t.Context(), garbageEntries, inTable, keepEvidence)
	if err != nil {
		t.Fatalf("Compact: %v", err)
	}
	if want := superseded + 2; removed != want {
		t.Errorf("Compact removed %d records, want %d", removed, want)
	}

	// Scores are removed only by a commit.
	mustCommit(t, s, &Batch{SecondaryScores: map[string][]byte{"7": nil}})

	left := loadAll(t, s)
	if got, want := len(left.entries), garbageEntries-1; got != want {
		t.Errorf("%d entries are left, want %d", got, want)
	}
	if got, want := len(left.scores), garbageEntries-1; got != want {
		t.Errorf("%d scores are left, want %d", got, want)
	}
	for _, e := range left.entries {
		if e.Seq <= superseded || !inTable(&e) {
			t.Fatalf("the entry %+v is left, want only the newest versions of those in the table", e)
		}
	}
	if got, _ := s.EvidenceOf([]netip.Prefix{testEntry(7).Prefix}); len(got) > 0 {
		t.Errorf("the evidence %q is left, want it removed", got)
	}

	if s.isCompactionDue(garbageEntries) {
		t.Error("after Compact, isCompactionDue = true, want false")
	}
}

// A stopping agent must not wait for the compaction of a large file.
func TestCompactStopsWhenCanceled(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	commitVersions(t, s, 10, 2)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if _, err := s.Compact(ctx, 10, keepAllEntries, keepAllEvidence); !errors.Is(err, context.Canceled) {
		t.Errorf("Compact = %v, want %v", err, context.Canceled)
	}
	removed, err := s.Compact(t.Context(), 10, keepAllEntries, keepAllEvidence)
	if removed != 10 || err != nil {
		t.Errorf("the next Compact = %d, %v; want 10 removed records", removed, err)
	}
}

// Compact must not remove the committed record of an active block, even if the table has a newer uncommitted version or
// no version at all.
func TestCompactIgnoresUncommittedEntries(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	s.now = func() time.Time { return t0.Add(time.Hour) }
	table := block.New(block.Options{Origin: "mx1"})

	manual := block.Entry{
		Prefix: netip.MustParsePrefix("203.0.113.7/32"),
		Kind:   block.Block,
		Cause:  block.Manual,
		Scope:  block.ScopeAll,
	}
	if _, err := table.Apply(manual, t0); err != nil {
		t.Fatal(err)
	}
	commitEntries(t, s, table.Drain()...) // this version is acknowledged as durable
	commitVersions(t, s, garbageEntries, garbageVersions)

	manual.Until = t0.Add(time.Minute)
	if _, err := table.Apply(manual, t0.Add(time.Second)); err != nil { // this version is never committed
		t.Fatal(err)
	}

	for _, tt := range []struct {
		name    string
		inTable func(*block.Entry) bool
	}{
		{"a newer version", table.Contains},
		{"no version", func(*block.Entry) bool { return false }},
	} {
		if _, err := s.Compact(t.Context(), 100, tt.inTable, keepAllEvidence); err != nil {
			t.Fatal(err)
		}

		found := 0
		for _, e := range loadAll(t, s).entries {
			if e.Prefix == manual.Prefix {
				found++
			}
		}
		if found != 1 {
			t.Fatalf("with %s in the table, %d records of the acknowledged block are left, want 1", tt.name, found)
		}
	}
}

// Compact removes superseded records before expired ones, so that a crash in between cannot resurrect an older version.
func TestCompactNeverResurrectsOlderEntry(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	s.now = func() time.Time { return afterTestEntriesExpire }

	// The newer version has expired. The older one, which it replaces, would still be in force.
	newer, older := testEntry(1), testEntry(1)
	newer.Seq += 5
	older.Until = t0.Add(160 * time.Hour)
	// A failed commit is retried after later ones, so the order of the records can differ from that of their HLC
	// timestamps.
	commitEntries(t, s, newer, older)

	// Compact asks whether the table has an entry only when it is about to remove that entry as expired.
	ended := 0
	_, err := s.Compact(t.Context(), 1, func(e *block.Entry) bool {
		ended++
		if *e != newer {
			t.Errorf("superseded entry %+v still existed when expired ones were removed", e)
		}
		return false
	}, nil)
	if err != nil {
		t.Fatalf("Compact: %v", err)
	}

	if ended != 1 {
		t.Errorf("Compact examined %d expired entries, want 1", ended)
	}
	wantEntryCount(t, "after Compact", s, 0)
}

func TestAuditTrailSizeIsBounded(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	p := netip.MustParsePrefix("198.18.0.1/32")
	for range 11 { // a tenth more than the limit
		b := Batch{}
		for range maxAuditRecords / 10 {
			b.Audit = append(b.Audit, Audit{Time: t0, Who: "agent", Action: "block", Prefix: p})
		}
		mustCommit(t, s, &b)
	}

	if got := len(mustHistory(t, s, p, 2*maxAuditRecords)); got != maxAuditRecords {
		t.Errorf("the history has %d records, want %d", got, maxAuditRecords)
	}
}

// A child process commits batches and is killed at a random moment. Every acknowledged batch must be in the file, and
// no batch may be partial. Meanwhile, the child shrinks the file again and again.
func TestCommitsAreAtomicAndDurableAcrossKill(t *testing.T) {
	if path := os.Getenv("MXSHIELD_STORE_CHILD"); path != "" {
		err := commitUntilKilled(path)
		fmt.Println("error", err)
		os.Exit(1)
	}

	path := filepath.Join(t.TempDir(), "state.db")
	for round := range 5 {
		os.Remove(path)
		acknowledged := 10 + round*7 // a different batch in each round
		killChildAfter(t, path, acknowledged)

		s := mustOpen(t, path)
		got := loadAll(t, s)
		s.Close()

		checkpoint, err := strconv.Atoi(got.checkpoints["file:/x"])
		if err != nil || checkpoint < acknowledged {
			t.Errorf("round %d: checkpoint = %q, want at least %d", round, got.checkpoints["file:/x"], acknowledged)
		}
		if want := (checkpoint + 1) * childBatchSize; len(got.entries) != want {
			t.Errorf("round %d: batches 0 to %d have %d entries, want %d", round, checkpoint, len(got.entries), want)
		}
		if got.badEntries != 0 {
			t.Errorf("round %d: %d entries are invalid, want none", round, got.badEntries)
		}
	}
}

// childBatchSize is the number of entries in each batch of commitUntilKilled.
const childBatchSize = 5

// commitUntilKilled commits numbered batches, and acknowledges each by printing its number.
func commitUntilKilled(path string) error {
	s, _, err := Open(path, t0)
	if err != nil {
		return err
	}

	minFreeSize = 0
	go func() {
		for s.Shrink(context.Background()) == nil {
		}
		os.Exit(1)
	}()

	for i := 0; ; i++ {
		b := Batch{Checkpoints: map[string][]byte{"file:/x": []byte(strconv.Itoa(i))}}
		for j := range childBatchSize {
			b.Entries = append(b.Entries, testEntry(i*childBatchSize+j))
		}
		if err := s.Commit(&b); err != nil {
			return err
		}
		fmt.Println(i)
	}
}

// killChildAfter runs commitUntilKilled in a child process, and kills it once it has acknowledged the given batch.
func killChildAfter(t *testing.T, path string, batch int) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run=^TestCommitsAreAtomicAndDurableAcrossKill$")
	cmd.Env = append(os.Environ(), "MXSHIELD_STORE_CHILD="+path)
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	lines := bufio.NewScanner(out)
	for last := ""; last != strconv.Itoa(batch); last = lines.Text() {
		if !lines.Scan() {
			t.Fatalf("the child ended after printing %q, want it to acknowledge batch %d", last, batch)
		}
	}

	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // the error only reports the kill
}

// An operator's unblock has no cause. A lift is an unblock that the client has earned, with the cause of its block.
// It supersedes only an earlier lift with the same cause.
func TestCompactKeepsUnblockBesideLifts(t *testing.T) {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	table := block.New(block.Options{Origin: "mx1"})
	for _, cause := range []block.Cause{block.NoCause, block.Dictionary, block.AuthBrute, block.Dictionary} {
		entry := block.Entry{Prefix: testEntry(1).Prefix, Kind: block.Clear, Cause: cause}
		if _, err := table.Apply(entry, t0); err != nil {
			t.Fatal(err)
		}
	}
	commitEntries(t, s, table.Drain()...)

	if _, err := s.Compact(t.Context(), 3, table.Contains, nil); err != nil {
		t.Fatal(err)
	}
	if got := loadAll(t, s).entries; len(got) != 3 {
		t.Errorf("entries after compaction = %+v, want the unblock and one lift for each cause", got)
	}
}
