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
	"reflect"
	"syscall"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
)

// makeMostlyFreeFile creates a closed state file in which most pages are free. It returns the path, size and records.
func makeMostlyFreeFile(t *testing.T) (path string, size int64, c fileContents) {
	t.Helper()
	was := minShrinkSize
	minShrinkSize = 1 << 18
	t.Cleanup(func() { minShrinkSize = was })
	path = filepath.Join(t.TempDir(), "state.db")
	s := mustOpen(t, path)
	s.now = func() time.Time { return t0.Add(73 * time.Hour) }
	addGarbage(t, s, 1000, 13)
	if err := s.Commit(&Batch{
		Checkpoints: map[string][]byte{"file:/x": []byte("m")}, Extra: map[string][]byte{"seed": []byte("s")},
		Audit: []Audit{{Time: t0, Who: "root", Action: "block", Prefix: testEntry(1).Prefix}, {Time: t0, Who: "agent", Action: "block", Prefix: testEntry(2).Prefix}},
	}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Compact(100, func(e *block.Entry) bool { return e.Prefix.Addr().As4()[3] < 10 }, func(netip.Prefix) bool { return false }); err != nil {
		t.Fatal(err)
	}
	c = loadAll(t, s)
	size = s.Size()
	s.Close()
	return path, size, c
}

func TestShrinkReplacesMostlyFreeFile(t *testing.T) {
	path, size, want := makeMostlyFreeFile(t)
	if err := os.WriteFile(path+".new", []byte("what a killed agent left"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := mustOpen(t, path)
	if err := s.Shrink(t.Context()); err != nil || s.Size() > size/4 {
		t.Errorf("%d bytes of %d are left, %v", s.Size(), size, err)
	}
	if got := loadAll(t, s); !reflect.DeepEqual(got, want) {
		t.Errorf("%d entries and %d scores, want %d and %d", len(got.entries), len(got.scores), len(want.entries), len(want.scores))
	}
	if h, err := s.History(netip.Prefix{}, 9); err != nil || len(h) != 2 || h[0].Who != "agent" {
		t.Errorf("history %+v, %v", h, err)
	}
	// Sequence numbers must continue, so that a new record does not overwrite an old one.
	if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(5000)}, Audit: []Audit{{Time: t0, Who: "root", Action: "off"}}}); err != nil {
		t.Fatal(err)
	}
	if got := loadAll(t, s); len(got.entries) != len(want.entries)+1 || got.entries[len(want.entries)] != testEntry(5000) {
		t.Errorf("%d entries after one more", len(got.entries))
	}
	if h, err := s.History(netip.Prefix{}, 9); err != nil || len(h) != 3 {
		t.Errorf("history %+v, %v", h, err)
	}
	if fi, err := os.Stat(path); err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", fi.Mode(), err)
	}
	if _, err := os.Stat(path + ".new"); !os.IsNotExist(err) {
		t.Errorf("the copy is still there: %v", err)
	}
	size = s.Size()
	s.Close()
	s = mustOpen(t, path)
	if s.Shrink(t.Context()) != nil || s.Size() != size {
		t.Errorf("shrunk again: %d of %d", s.Size(), size)
	}
}

// If there is no space for the copy, the original file stays unchanged and usable.
func TestFailedShrinkKeepsOriginalFile(t *testing.T) {
	path, size, want := makeMostlyFreeFile(t)
	failOpen(t, 1, syscall.ENOSPC) // the file itself can be opened, the copy cannot
	s := mustOpen(t, path)
	if err := s.Shrink(t.Context()); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("Shrink returned %v", err)
	}
	if got := loadAll(t, s); s.Size() != size || !reflect.DeepEqual(got, want) {
		t.Errorf("%d bytes of %d, %d entries", s.Size(), size, len(got.entries))
	}
	if err := s.Commit(&Batch{Entries: []block.Entry{testEntry(1)}}); err != nil {
		t.Error(err)
	}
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
	if s, quarantined, err := Open(path, t0); s != nil || quarantined != "" || err == nil {
		t.Errorf("store %v, quarantined %q, %v", s != nil, quarantined, err)
	}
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
	if err := s.view(func(tx *bolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bolt.Bucket) error {
			all[string(name)] = fmt.Sprint(b.Sequence())
			return b.ForEach(func(k, v []byte) error { all[string(name)+"/"+string(k)] = string(v); return nil })
		})
	}); err != nil {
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
			if err := errors.Join(s.Commit(b), uncopied.Commit(b)); err != nil {
				t.Fatal(err)
			}
		}
		const records = 30
		first := Batch{}
		for i := range records {
			first.Put(fmt.Sprint("record ", i), bytes.Repeat([]byte{1}, copyChunkSize/10))
			first.Audit = append(first.Audit, Audit{Time: t0, Who: agentName, Detail: fmt.Sprint(i)})
		}
		commit(&first)
		s.auditCounts[automaticAudit], uncopied.auditCounts[automaticAudit] = maxAuditRecords, maxAuditRecords // each new record evicts one
		steps := 0
		err := s.Purge(stepContext{t.Context(), func() error {
			if s.commitStart.Load() != nil {
				return nil // the last step
			}
			steps++
			if steps == cancelAt {
				return context.Canceled
			}
			commit(&Batch{
				Entries:      []block.Entry{testEntry(steps)},
				Audit:        []Audit{{Time: t0, Who: agentName}, {Time: t0, Who: "root"}},
				Extra:        map[string][]byte{fmt.Sprint("record ", steps): nil, "record 0": fmt.Append(nil, steps), "empty": {}},
				ScoreRecords: map[string][]byte{fmt.Sprint(1000 - steps): {1}},
			})
			_, err := s.History(netip.Prefix{}, 1)
			return err
		}}, t0)
		if (err != nil) != (cancelAt > 0) || steps < 8 {
			t.Fatalf("Purge returned %v after %d steps", err, steps)
		}
		commit(&Batch{Entries: []block.Entry{testEntry(1000)}})
		if s.db.NoSync || exists(path+".new") {
			t.Errorf("commits are not synced (%t), or the copy was left behind", s.db.NoSync)
		}
		s.Close()
		if got, want := dumpBuckets(t, mustOpen(t, path)), dumpBuckets(t, uncopied); !maps.Equal(got, want) {
			t.Errorf("canceled at step %d: the file has %d records and differs from the reference, which has %d", cancelAt, len(got), len(want))
		}
	}
}
