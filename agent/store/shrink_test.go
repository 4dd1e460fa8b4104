package store

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/health"
)

// startHousekeeping returns a file with 8 MB of live data, whose housekeeping runs and has made the weekly copy.
func startHousekeeping(t *testing.T) *Store {
	s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
	mustCommit(t, s, &Batch{ScoreRecords: map[string][]byte{"live": make([]byte, 8<<20)}})
	runHousekeeping(t, s)
	return s
}

// runHousekeeping starts the housekeeping of a file, and waits until that is idle.
func runHousekeeping(t *testing.T, s *Store) {
	log := slog.New(slog.DiscardHandler)
	w := &Writer{
		opts:      WriterOptions{Table: block.New(block.Options{Origin: "mx1"})},
		log:       log,
		warnings:  health.NewWarnings(log),
		file:      s,
		nextPurge: time.Now().Add(purgeInterval),
	}

	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	go w.RunHousekeeping(ctx)
	synctest.Wait()
}

// isCopiedBy reports whether action replaces the file.
func isCopiedBy(t *testing.T, s *Store, action func()) bool {
	before, err := os.Open(s.path)
	if err != nil {
		t.Fatal(err)
	}
	defer before.Close()

	action()
	return checkSameFile(before, s.path) != nil
}

// isCopiedInNextRound waits for one round of housekeeping, and reports whether that has replaced the file.
func isCopiedInNextRound(t *testing.T, s *Store) bool {
	return isCopiedBy(t, s, func() {
		time.Sleep(compactInterval + time.Second)
		synctest.Wait()
	})
}

// freeSpace adds a record of the given size in bytes, and deletes it again.
func freeSpace(t *testing.T, s *Store, size int) {
	t.Helper()
	mustCommit(t, s, &Batch{Extra: map[string][]byte{"large": make([]byte, size)}})
	mustCommit(t, s, &Batch{Extra: map[string][]byte{"large": nil}})
}

// The scores and the audit trail outlast the blocks, so less than half of the file becomes free.
func TestFileShrinksAfterAttackHasExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHousekeeping(t)
		s.now = func() time.Time { return afterTestEntriesExpire }
		attack := Batch{Evidence: map[netip.Prefix][]byte{}}
		for i := range 10_000 {
			attack.Entries = append(attack.Entries, testEntry(i))
			attack.Evidence[testEntry(i).Prefix] = make([]byte, 100)
		}
		mustCommit(t, s, &attack)

		if !isCopiedInNextRound(t, s) {
			t.Error("the file was not shrunk after the attack")
		}
		if free := s.db.Stats().FreePageN; free > 100 {
			t.Errorf("the file has %d free pages, want at most 100", free)
		}
		if isCopiedInNextRound(t, s) {
			t.Error("the file was copied again, want one copy")
		}
	})
}

// Pages also become free without a compaction, for example when scores are forgotten.
func TestFileShrinksOnceFreePagesCostMoreThanCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startHousekeeping(t)
		s.db.NoSync = true
		freeSpace(t, s, 6<<20)
		if isCopiedInNextRound(t, s) {
			t.Fatal("the file was copied after one large commit, want its pages to be reused")
		}

		commits := s.Size() / (6 << 20 / int64(os.Getpagesize()) * freelistEntrySize)
		for range commits + 10 {
			mustCommit(t, s, &Batch{Checkpoints: map[string][]byte{"file:/x": {1}}})
		}
		if !isCopiedInNextRound(t, s) {
			t.Errorf("the file was not shrunk after %d commits", commits)
		}

		// The writes before a copy do not count toward the next one.
		freeSpace(t, s, 6<<20)
		if isCopiedInNextRound(t, s) {
			t.Error("the file was copied again after one large commit, want its pages to be reused")
		}
	})
}

func TestShrinkCopiesOnlyIfEnoughIsFree(t *testing.T) {
	for _, tt := range []struct {
		name       string
		live, free int // in MB
		wantCopy   bool
	}{
		{name: "large share and large size", live: 1, free: 3, wantCopy: true},
		{name: "large share but small size", live: 1, free: 1},
		{name: "large size but small share", live: 100, free: 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
			s.db.NoSync = true
			mustCommit(t, s, &Batch{ScoreRecords: map[string][]byte{"live": make([]byte, tt.live<<20)}})
			freeSpace(t, s, tt.free<<20)

			got := isCopiedBy(t, s, func() {
				if err := s.Shrink(t.Context()); err != nil {
					t.Fatalf("Shrink: %v", err)
				}
			})
			if got != tt.wantCopy {
				t.Errorf("Shrink copied the file: %t, want %t", got, tt.wantCopy)
			}
		})
	}
}

func TestFileShrinksWhenHousekeepingStarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := mustOpen(t, filepath.Join(t.TempDir(), "state.db"))
		freeSpace(t, s, 3<<20)

		runHousekeeping(t, s)

		if got, want := s.Size(), int64(1<<20); got > want {
			t.Errorf("the file has %d bytes, want at most %d", got, want)
		}
	})
}
