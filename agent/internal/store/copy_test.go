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
	was := minShrinkSize
	minShrinkSize = 1 << 18
	t.Cleanup(func() { minShrinkSize = was })

	path = filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	s.now = func() time.Time { return t0.Add(73 * time.Hour) }
	addGarbage(t, s, 1000, 13)
	mustCommit(t, s, &Batch{
		Checkpoints: map[string][]byte{"file:/x": []byte("m")},
		Extra:       map[string][]byte{"seed": []byte("s")},
		Audit: []Audit{
			{Time: t0, Who: "root", Action: "block", Prefix: testEntry(1).Prefix},
			{Time: t0, Who: "agent", Action: "block", Prefix: testEntry(2).Prefix},
		},
	})

	inTable := func(e *block.Entry) bool { return e.Prefix.Addr().As4()[3] < 10 }
	if _, err := s.Compact(100, inTable, func(netip.Prefix) bool { return false }); err != nil {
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
	if got := mustHistory(t, s, netip.Prefix{}, 9); len(got) != 2 || got[0].Who != "agent" {
		t.Errorf("history after Shrink = %+v, want 2 records, the agent's first", got)
	}

	// Sequence numbers must continue, so that a new record does not overwrite an old one.
	mustCommit(t, s, &Batch{
		Entries: []block.Entry{testEntry(5000)},
		Audit:   []Audit{{Time: t0, Who: "root", Action: "off"}},
	})
	want.entries = append(want.entries, testEntry(5000))
	wantContents(t, "after one more commit", s, want)
	if got := mustHistory(t, s, netip.Prefix{}, 9); len(got) != 3 {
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
	failOpen(t, 1, syscall.ENOSPC) // the file itself can be opened, the copy cannot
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

// stepContext calls step before each part of a copy.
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

// Commits and reads are possible between the steps of a copy, and none of the commits is lost, whether the copy
// completes or is canceled.
func TestCommitsContinueDuringCopy(t *testing.T) {
	for _, cancelAt := range []int{-1, 8} {
		path := filepath.Join(t.TempDir(), "state.db")
		s := mustOpen(t, path)
		uncopied := mustOpen(t, path+".reference")
		s.now = func() time.Time { return t0 } // audit records are dated by it
		uncopied.now = s.now
		commit := func(b *Batch) {
			mustCommit(t, s, b)
			mustCommit(t, uncopied, b)
		}

		// Fill the file with enough data for several steps.
		const records = 30
		first := Batch{}
		for i := range records {
			first.Put(fmt.Sprint("record ", i), bytes.Repeat([]byte{1}, copyChunkSize/10))
			first.Audit = append(first.Audit, Audit{Time: t0, Who: agentName, Detail: fmt.Sprint(i)})
		}
		commit(&first)
		s.auditCounts[automaticAudit] = maxAuditRecords // each new record evicts one
		uncopied.auditCounts[automaticAudit] = maxAuditRecords

		// Commit and read before each step of the copy.
		steps := 0
		step := func() error {
			if s.commitStart.Load() != nil {
				return nil // the last step
			}
			steps++
			if steps == cancelAt {
				return context.Canceled
			}
			commit(&Batch{
				Entries: []block.Entry{testEntry(steps)},
				Audit:   []Audit{{Time: t0, Who: agentName}, {Time: t0, Who: "root"}},
				Extra: map[string][]byte{
					fmt.Sprint("record ", steps): nil,
					"record 0":                   fmt.Append(nil, steps),
					"empty":                      {},
				},
				ScoreRecords: map[string][]byte{fmt.Sprint(1000 - steps): {1}},
			})
			_, err := s.History(netip.Prefix{}, 1)
			return err
		}
		err := s.Purge(stepContext{t.Context(), step}, t0)
		if wantErr := cancelAt > 0; (err != nil) != wantErr || steps < 8 {
			t.Fatalf("Purge = %v after %d steps, want at least 8 steps and an error: %t", err, steps, wantErr)
		}

		commit(&Batch{Entries: []block.Entry{testEntry(1000)}})
		if s.db.NoSync {
			t.Error("after Purge, NoSync = true, want commits to be synced")
		}
		if exists(path + ".new") {
			t.Error("after Purge, the copy still exists, want it removed")
		}

		s.Close()
		got := dumpBuckets(t, mustOpen(t, path))
		want := dumpBuckets(t, uncopied)
		if !maps.Equal(got, want) {
			t.Errorf("canceled at step %d: the file's %d records differ from the reference, want its %d records",
				cancelAt, len(got), len(want))
		}
	}
}
