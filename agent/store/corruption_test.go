package store

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// entriesPerTransaction is the number of entries in each commit of makePopulatedFile. It also exceeds the number in one
// page.
const entriesPerTransaction = 100

// makePopulatedFile creates a realistic state file with two-level trees, values longer than a page, and free pages. It
// returns the file's bytes and its records.
func makePopulatedFile(t *testing.T, entries int) ([]byte, fileContents) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	for from := 0; from < entries; from += entriesPerTransaction {
		b := Batch{
			SecondaryScores: map[string][]byte{},
			Evidence:        map[netip.Prefix][]byte{},
			Checkpoints:     map[string][]byte{"file:/var/log/mail.log": fmt.Appendf(nil, "mark %d", from)},
			Extra:           map[string][]byte{"parser": bytes.Repeat([]byte{byte(from)}, 6000)},
		}
		for i := from; i < min(from+entriesPerTransaction, entries); i++ {
			e := testEntry(i)
			b.Entries = append(b.Entries, e)
			b.SecondaryScores[e.Prefix.String()] = bytes.Repeat([]byte{byte(i)}, 60)
			b.Evidence[e.Prefix] = []byte(`{"counts":{"unknown_recipient":10}}`)
			b.Audit = append(b.Audit, Audit{Time: t0, Who: "agent", Action: "block", Prefix: e.Prefix})
		}
		mustCommit(t, s, &b)
	}

	contents := loadAll(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return mustReadFile(t, path), contents
}

// openAndExercise opens a state file with the given bytes, then loads, writes and compacts it.
func openAndExercise(t *testing.T, file []byte) (s *Store, contents fileContents, quarantined string) {
	t.Helper()
	path := writeStateFile(t, file)
	s, quarantined, err := Open(path, t0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })

	if _, err := s.SetNode("mx1"); err != nil {
		t.Fatal(err)
	}
	contents = loadAll(t, s)
	if _, err := s.History(netip.Prefix{}, noLimit); err != nil {
		t.Fatal(err)
	}

	e := testEntry(60_000) // not in any populated file
	mustCommit(t, s, &Batch{
		Entries:         []block.Entry{e},
		SecondaryScores: map[string][]byte{"new": {1}},
		Audit:           []Audit{{Time: t0, Who: "root"}},
	})

	_, err = s.Compact(t.Context(), 0, keepAllEntries, keepAllEvidence)
	if err != nil {
		t.Fatal(err)
	}

	isNewEntry := func(other block.Entry) bool { return other.Prefix == e.Prefix }
	if !slices.ContainsFunc(loadAll(t, s).entries, isNewEntry) {
		t.Fatalf("after a commit and a compaction, the entry for %s is missing, want it in the file", e.Prefix)
	}
	return s, contents, quarantined
}

// wantSmallLoss checks that a repair has lost at most one page or the last transaction of a populated file.
func wantSmallLoss(t *testing.T, s *Store, got, before fileContents) {
	t.Helper()
	const maxLost = entriesPerTransaction
	if want := len(before.entries) - maxLost; len(got.entries) < want {
		t.Errorf("%d entries are left (%s), want at least %d", len(got.entries), s.lossSummary, want)
	}
	if want := len(before.scores) - maxLost; len(got.scores) < want {
		t.Errorf("%d scores are left (%s), want at least %d", len(got.scores), s.lossSummary, want)
	}
	if len(got.checkpoints) == 0 {
		t.Errorf("no checkpoint is left (%s), want one", s.lossSummary)
	}
}

// After one to three random bit flips, the file must still open and lose only a few records.
func TestOpenRecoversFromRandomBitFlips(t *testing.T) {
	rounds := 100
	if !testenv.Slow.IsMet() {
		rounds = 30
	}
	if testenv.Long.IsMet() {
		rounds = 10_000
	}

	rng := rand.New(rand.NewPCG(seeds.ForTest(t), 0))
	file, want := makePopulatedFile(t, 1500)
	repaired := 0
	for i := range rounds {
		damaged := slices.Clone(file)
		var where []int
		for range 1 + rng.IntN(3) {
			bit := rng.IntN(8 * len(file))
			damaged[bit/8] ^= 1 << (bit % 8)
			where = append(where, bit)
		}

		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Logf("flipped the bits %v", where)
			s, got, quarantined := openAndExercise(t, damaged)
			if quarantined != "" {
				repaired++
				if s.lossSummary == "" {
					t.Error("the loss summary is empty after a repair")
				}
			}

			wantSmallLoss(t, s, got, want)
		})
	}

	if repaired == 0 {
		t.Error("no file needed repair, so the bit flips had no effect")
	}
	t.Logf("%d of %d files were repaired", repaired, rounds)
}

// These sizes and offsets are those of bbolt's file format. A page has a header, followed by its elements. Pages 0 and
// 1 are meta pages, which transactions write in turn.
const (
	pageHeaderSize     = 16
	elementCountOffset = 10 // in the header
	overflowOffset     = 12 // in the header: the number of following pages that belong to this one

	elementSize   = 16
	childIDOffset = 8 // in an element of a branch page
	keySizeOffset = 8 // in an element of a leaf page
)

// pageOf returns the bytes of a page within file.
func pageOf(file []byte, id int) []byte {
	return file[id*os.Getpagesize():][:os.Getpagesize()]
}

// withDestroyedPages returns a copy of file in which the given pages are overwritten with garbage.
func withDestroyedPages(file []byte, ids ...int) []byte {
	damaged := slices.Clone(file)
	for _, id := range ids {
		copy(pageOf(damaged, id), bytes.Repeat([]byte{0xa5}, os.Getpagesize()))
	}
	return damaged
}

// withCycle returns a copy of file in which a branch page is its own first child.
func withCycle(file []byte, branch int) []byte {
	damaged := slices.Clone(file)
	binary.NativeEndian.PutUint64(pageOf(damaged, branch)[pageHeaderSize+childIDOffset:], uint64(branch))
	return damaged
}

// viewFile calls view with a transaction on an intact file that has the given content.
func viewFile(t *testing.T, file []byte, view func(*bolt.Tx)) {
	t.Helper()
	path := writeStateFile(t, file)
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()

	tx, err := db.Begin(false)
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback()
	view(tx)
}

// findTopPages returns the IDs of the newest meta page and of the page that lists the buckets.
func findTopPages(t *testing.T, file []byte) (meta, root int) {
	t.Helper()
	viewFile(t, file, func(tx *bolt.Tx) {
		meta = tx.ID() % 2
		root = int(tx.Cursor().Bucket().Root())
	})
	return meta, root
}

// findEntryPages returns the IDs of the branch page above all entries, and of the first leaf page below it.
func findEntryPages(t *testing.T, file []byte) (branch, leaf int) {
	t.Helper()
	viewFile(t, file, func(tx *bolt.Tx) {
		b := tx.Bucket(bucketEntries)
		if depth := b.Stats().Depth; depth < 2 {
			t.Fatalf("the bucket of the entries has depth %d, want several levels", depth)
		}
		branch = int(b.Root())
	})

	firstChild := binary.NativeEndian.Uint64(pageOf(file, branch)[pageHeaderSize+childIDOffset:])
	return branch, int(firstChild)
}

// A destroyed leaf page loses only its own records, and a destroyed branch page loses none.
func TestOpenSalvagesRecordsAroundDestroyedPages(t *testing.T) {
	const entries = 6000
	const maxEntriesPerPage = 4096 / 40 // an entry takes at least 40 bytes
	file, _ := makePopulatedFile(t, entries)
	newestMeta, bucketList := findTopPages(t, file)
	branch, leaf := findEntryPages(t, file)

	for _, tt := range []struct {
		name          string
		damaged       []byte
		maxLost       int  // maximum number of lost entries
		mayBeAccepted bool // the file need not be quarantined
	}{
		{name: "branch page of the entries", damaged: withDestroyedPages(file, branch), maxLost: 0},
		{name: "leaf page of the entries", damaged: withDestroyedPages(file, leaf), maxLost: maxEntriesPerPage},
		{name: "list of the buckets", damaged: withDestroyedPages(file, bucketList), maxLost: entriesPerTransaction},
		{name: "page that references itself", damaged: withCycle(file, branch), maxLost: 0},
		{
			// A partial write of this page is normal after a power loss, and does not count as damage.
			name:          "newest meta page",
			damaged:       withDestroyedPages(file, newestMeta),
			maxLost:       entriesPerTransaction,
			mayBeAccepted: true,
		},
		{name: "both meta pages", damaged: withDestroyedPages(file, 0, 1), maxLost: entries},
		{name: "second half cut off", damaged: file[:len(file)/2], maxLost: entries},
		{name: "cut in the first page", damaged: file[:100], maxLost: entries},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, got, quarantined := openAndExercise(t, tt.damaged)

			t.Logf("%d of %d entries; lost: %s", len(got.entries), entries, s.lossSummary)
			if lost := entries - len(got.entries); lost > tt.maxLost {
				t.Errorf("%d entries were lost, want at most %d", lost, tt.maxLost)
			}
			if quarantined == "" && !tt.mayBeAccepted {
				t.Error("the file was not quarantined")
			}
		})
	}
}

// Reading a truncated part of the mapped file must return an error instead of crashing the agent.
func TestTruncationWhileOpenIsDetectedAndRepaired(t *testing.T) {
	file, _ := makePopulatedFile(t, 3000)
	path := writeStateFile(t, file)
	s := mustOpen(t, path)
	const metaPagesSize = 2 * 4096
	if err := os.Truncate(path, metaPagesSize); err != nil {
		t.Fatal(err)
	}

	if _, err := s.EvidenceOf([]netip.Prefix{testEntry(1).Prefix}); err == nil {
		t.Error("EvidenceOf succeeded on a truncated file, want an error")
	}
	if _, err := s.History(netip.Prefix{}, 10); err == nil {
		t.Error("History succeeded on a truncated file, want an error")
	}
	if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(1)}}); !errors.Is(err, ErrDamaged) {
		t.Errorf("Commit on a truncated file returned %v, want ErrDamaged", err)
	}

	repaired, quarantined, err := s.Repair(t0)
	if !repaired || quarantined == "" || err != nil {
		t.Fatalf("Repair = %t, %q, %v, want a repair with a quarantined file", repaired, quarantined, err)
	}
	commitEntries(t, s, testEntry(1))
	wantEntryCount(t, "after the repair", s, 1)

	repaired, _, err = s.Repair(t0)
	if repaired || err != nil {
		t.Errorf("Repair of an intact file = %t, %v, want false, nil", repaired, err)
	}
}

// The store must notice that its file was removed, because writes to the unlinked file would be lost.
func TestRemovalWhileOpenIsDetectedAndRepaired(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	commitEntries(t, s, testEntry(1))

	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if err := s.Commit(new(Batch)); !errors.Is(err, ErrDamaged) { // even an empty batch detects the removal
		t.Fatalf("Commit to a removed file = %v, want %v", err, ErrDamaged)
	}

	repaired, quarantined, err := s.Repair(t0)
	if !repaired || quarantined != "" || err != nil {
		t.Fatalf("Repair = %t, %q, %v, want a repair without a quarantined file", repaired, quarantined, err)
	}
	commitEntries(t, s, testEntry(2))
	s.Close()
	wantEntryCount(t, "after the repair and a restart", mustOpen(t, path), 1)
}

// A page whose overflow count is too high claims the pages after it, which are intact.
func TestWrongOverflowCountLosesNoOtherPages(t *testing.T) {
	const claimedPages = 16
	file, want := makePopulatedFile(t, 1500)

	// Damage the first few pages after the two meta pages, one at a time.
	for page := 2; page < min(8, len(file)/os.Getpagesize()); page++ {
		damaged := slices.Clone(file)
		binary.NativeEndian.PutUint32(pageOf(damaged, page)[overflowOffset:], claimedPages)

		_, got, _ := openAndExercise(t, damaged)
		if len(got.entries) != len(want.entries) {
			t.Errorf("with a wrong count in page %d: %d entries, want %d", page, len(got.entries), len(want.entries))
		}
	}
}

// A bit flip in the page that lists the buckets can affect a whole bucket, but at most the last transaction may be
// lost.
func TestBitFlipInRootPageLosesNoBucket(t *testing.T) {
	file, want := makePopulatedFile(t, 300)
	_, rootID := findTopPages(t, file)
	offset := rootID * os.Getpagesize()
	root := bytes.TrimRight(pageOf(file, rootID), "\x00")

	elements := int(binary.NativeEndian.Uint16(root[elementCountOffset:]))
	lastElement := pageHeaderSize + (elements-1)*elementSize
	entriesEnd := bytes.Index(root, bucketEntries) + len(bucketEntries)
	positions := []int{
		lastElement + keySizeOffset, // length of the last name
		entriesEnd - 1,              // last letter of a name
		entriesEnd,                  // root page of a bucket
	}
	if testenv.Long.IsMet() {
		positions = nil
		for i := range root {
			positions = append(positions, i)
		}
	}

	for _, position := range positions {
		for bit := range 8 {
			damaged := slices.Clone(file)
			damaged[offset+position] ^= 1 << bit

			t.Run(fmt.Sprintf("byte %d, bit %d", position, bit), func(t *testing.T) {
				s, got, _ := openAndExercise(t, damaged)
				wantSmallLoss(t, s, got, want)
			})
		}
	}
}
