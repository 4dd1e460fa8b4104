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
	"github.com/mxshield/mxshield/agent/internal/health"
)

// startHousekeeping returns a file with 8 MB of live data, whose housekeeping runs and has made the weekly copy.
func startHousekeeping(t *testing.T) *Store {
	log := slog.New(slog.DiscardHandler)
	w := &Writer{
		opts:      WriterOptions{Table: block.New(block.Options{Origin: "mx1"})},
		log:       log,
		warnings:  health.NewWarnings(log),
		file:      mustOpen(t, filepath.Join(t.TempDir(), "state.db")),
		nextPurge: time.Now().Add(purgeInterval),
	}
	mustCommit(t, w.file, &Batch{ScoreRecords: map[string][]byte{"live": make([]byte, 8<<20)}})

	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	go w.RunHousekeeping(ctx)
	synctest.Wait()
	return w.file
}

// isCopiedInNextRound waits for one round of housekeeping, and reports whether that has replaced the file.
func isCopiedInNextRound(t *testing.T, s *Store) bool {
	before, err := os.Open(s.path)
	if err != nil {
		t.Fatal(err)
	}
	defer before.Close()

	time.Sleep(compactInterval + time.Second)
	synctest.Wait()
	return checkSameFile(before, s.path) != nil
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
		mustCommit(t, s, &Batch{Extra: map[string][]byte{"large": make([]byte, 6<<20)}})
		mustCommit(t, s, &Batch{Extra: map[string][]byte{"large": nil}})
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
	})
}
