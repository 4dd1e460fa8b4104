package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
)

// makeMostlyFreeFile creates a closed state file in which most pages are free. It returns the path, size and records.
func makeMostlyFreeFile(t *testing.T) (path string, size int64, contents fileContents) {
	t.Helper()
	was := minFreeSize
	minFreeSize = 256 << 10 // so that a small file qualifies
	t.Cleanup(func() { minFreeSize = was })

	path = filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	s.now = func() time.Time { return afterTestEntriesExpire }
	commitVersions(t, s, garbageEntries, garbageVersions)
	mustCommit(t, s, &Batch{
		Checkpoints: map[string][]byte{"file:/x": []byte("m")},
		Extra:       map[string][]byte{"seed": []byte("s")},
		Audit: []Audit{
			{Time: t0, Who: "root", Action: "block", Prefix: testEntry(1).Prefix},
			{Time: t0, Who: "agent", Action: "block", Prefix: testEntry(2).Prefix},
		},
	})

	// Keep only the few entries whose address ends in 0 to 9.
	inTable := func(e *block.Entry) bool { return e.Prefix.Addr().As4()[3] < 10 }
	keepNoEvidence := func(netip.Prefix) bool { return false }
	if _, err := s.Compact(t.Context(), 100, inTable, keepNoEvidence); err != nil {
		t.Fatal(err)
	}

	contents = loadAll(t, s)

	size = s.Size()
	s.Close()
	return path, size, contents
}

func TestShrinkReplacesMostlyFreeFile(t *testing.T) {
	path, size, want := makeMostlyFreeFile(t)
	if err := os.WriteFile(path+".new", []byte("what a killed agent left"), 0o600); err != nil {
		t.Fatal(err)
	}

	s := mustOpen(t, path)
	if err := s.Shrink(t.Context()); err != nil {
		t.Fatalf("Shrink: %v", err)
	}

	if s.Size() > size/4 {
		t.Errorf("after Shrink, the file has %d bytes, want at most %d", s.Size(), size/4)
	}
	wantContents(t, "after Shrink", s, want)
	if got := wholeHistory(t, s); len(got) != 2 || got[0].Who != "agent" {
		t.Errorf("history after Shrink = %+v, want 2 records, the agent's first", got)
	}

	// Sequence numbers must continue, so that a new record does not overwrite an old one.
	mustCommit(t, s, &Batch{
		Entries: []block.Entry{testEntry(5000)},
		Audit:   []Audit{{Time: t0, Who: "root", Action: "off"}},
	})
	want.entries = append(want.entries, testEntry(5000))
	wantContents(t, "after one more commit", s, want)
	if got := wholeHistory(t, s); len(got) != 3 {
		t.Errorf("history after one more commit = %+v, want 3 records", got)
	}

	wantPrivateFile(t, path)
	if _, err := os.Stat(path + ".new"); !os.IsNotExist(err) {
		t.Errorf("Stat of the copy = %v, want it to be gone", err)
	}

	// The new file is not shrunk again.
	size = s.Size()
	s.Close()
	s = mustOpen(t, path)
	if err := s.Shrink(t.Context()); err != nil {
		t.Fatalf("second Shrink: %v", err)
	}
	if s.Size() != size {
		t.Errorf("after the second Shrink, the file has %d bytes, want %d", s.Size(), size)
	}
}

// If there is no space for the copy, the original file stays unchanged and usable.
func TestFailedShrinkKeepsOriginalFile(t *testing.T) {
	path, size, want := makeMostlyFreeFile(t)
	failOpenAfter(t, 1, syscall.ENOSPC) // the file itself can be opened, the copy cannot
	s := mustOpen(t, path)

	if err := s.Shrink(t.Context()); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("Shrink = %v, want %v", err, syscall.ENOSPC)
	}

	if s.Size() != size {
		t.Errorf("after the failed Shrink, the file has %d bytes, want %d", s.Size(), size)
	}
	wantContents(t, "after the failed Shrink", s, want)
	commitEntries(t, s, testEntry(1))
}

// If the file is replaced while Open waits for its lock, Open must not use the old file.
func TestOpenFailsIfFileIsReplacedBeforeLocking(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	mustOpen(t, path).Close()
	t.Cleanup(func() { openFile = os.OpenFile })
	openFile = func(name string, flag int, perm os.FileMode) (*os.File, error) {
		f, err := os.OpenFile(name, flag, perm)
		if err == nil && name == path {
			if err := os.Rename(path, path+".old"); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return f, err
	}

	wantOpenFails(t, path)
}

// A stepContext lets a test act during a copy, which calls Err before each of its steps.
type stepContext struct {
	context.Context
	step func() error
}

func (c stepContext) Err() error { return c.step() }

// dumpBuckets returns all records and bucket sequence numbers.
func dumpBuckets(t *testing.T, s *Store) map[string]string {
	t.Helper()
	all := map[string]string{}
	err := s.view(func(tx *bolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bolt.Bucket) error {
			all[string(name)] = fmt.Sprint(b.Sequence())
			return b.ForEach(func(k, v []byte) error {
				all[string(name)+"/"+string(k)] = string(v)
				return nil
			})
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// A mirroredStore commits each batch both to the store under test and to a reference, which is never copied.
type mirroredStore struct {
	*Store
	reference *Store
}

func (m mirroredStore) commitToBoth(t *testing.T, b *Batch) {
	t.Helper()
	mustCommit(t, m.Store, b)
	mustCommit(t, m.reference, b)
}

// openMirroredStore returns a store whose copy takes several steps, and in which each new automatic audit record evicts
// an old one.
func openMirroredStore(t *testing.T, path string) mirroredStore {
	t.Helper()
	m := mirroredStore{Store: mustOpen(t, path), reference: mustOpen(t, path+".reference")}
	m.now = func() time.Time { return t0 } // audit records are dated by it
	m.reference.now = m.now

	var b Batch
	for i := range 30 { // three chunks of a copy
		b.Put(fmt.Sprint("record ", i), bytes.Repeat([]byte{1}, copyChunkSize/10))
		b.Audit = append(b.Audit, Audit{Time: t0, Who: agentName, Detail: fmt.Sprint(i)})
	}
	m.commitToBoth(t, &b)

	m.auditCounts[automaticAudit] = maxAuditRecords
	m.reference.auditCounts[automaticAudit] = maxAuditRecords
	return m
}

// batchForStep returns a batch that adds, changes and deletes records in several buckets.
func batchForStep(step int) *Batch {
	return &Batch{
		Entries: []block.Entry{testEntry(step)},
		Audit:   []Audit{{Time: t0, Who: agentName}, {Time: t0, Who: "root"}, {Time: t0, Who: "node mx2"}},
		Extra: map[string][]byte{
			fmt.Sprint("record ", step): nil, // deleted
			"record 0":                  fmt.Append(nil, step),
			"empty":                     {},
		},
		ScoreRecords: map[string][]byte{fmt.Sprint(1000 - step): {1}}, // sorts before those of earlier steps
	}
}

// Commits and reads are possible between the steps of a copy, and none of the commits is lost, whether the copy
// completes or is canceled.
func TestCommitsContinueDuringCopy(t *testing.T) {
	const minSteps = 8
	for _, tt := range []struct {
		name         string
		cancelAtStep int // 0 means never
		wantErr      error
	}{
		{name: "completed"},
		{name: "canceled", cancelAtStep: minSteps, wantErr: context.Canceled},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "state.db")
			s := openMirroredStore(t, path)

			// Commit and read before each step of the copy.
			steps := 0
			beforeStep := func() error {
				if s.commitStart.Load() != nil {
					return nil // the last step locks out commits
				}
				steps++
				if steps == tt.cancelAtStep {
					return context.Canceled
				}
				s.commitToBoth(t, batchForStep(steps))
				_, err := s.History(netip.Prefix{}, 1)
				return err
			}
			err := s.Purge(stepContext{t.Context(), beforeStep}, t0)
			if !errors.Is(err, tt.wantErr) {
				t.Fatalf("Purge = %v, want %v", err, tt.wantErr)
			}
			if steps < minSteps {
				t.Fatalf("Purge took %d steps, want at least %d", steps, minSteps)
			}

			// The store is back to normal.
			s.commitToBoth(t, &Batch{Entries: []block.Entry{testEntry(1000)}})
			if s.db.NoSync {
				t.Error("after Purge, NoSync = true, want commits to be synced")
			}
			if _, err := os.Lstat(path + ".new"); !errors.Is(err, os.ErrNotExist) {
				t.Error("after Purge, the copy still exists, want it removed")
			}

			s.Close()
			got := dumpBuckets(t, mustOpen(t, path))
			want := dumpBuckets(t, s.reference)
			if !maps.Equal(got, want) {
				t.Errorf("the file's %d records differ, want the %d of the reference", len(got), len(want))
			}
		})
	}
}
