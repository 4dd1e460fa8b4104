package store

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// A backlog is a fake source of changed scores, which fills each batch up to its limit.
type backlog struct {
	scores int
}

func (s *backlog) Unsaved() int { return s.scores }

func (s *backlog) SaveChanges(b *Batch, _ time.Time) {
	b.ScoreRecords = map[string][]byte{}
	for ; s.scores > 0 && len(b.ScoreRecords) < b.MaxScores(); s.scores-- {
		b.ScoreRecords[fmt.Sprint(s.scores)] = []byte{1}
	}
	b.OmitsScores = s.scores > 0
}

// Changes that exceed one transaction are written in several. The log checkpoint comes last, so that a crash in between
// causes the lines to be read again.
func TestBacklogIsWrittenInPartsAndTheCheckpointLast(t *testing.T) {
	const entries = 10 * batchSize
	const scores = 5 * MaxTransactionRecords / 2 // two and a half transactions
	w := openTestWriter(t)
	source := &backlog{scores: scores}
	w.RegisterScores(source)

	now := time.Now()
	for i := range entries {
		e := block.Entry{
			Prefix: testEntry(i).Prefix,
			Kind:   block.Block,
			Cause:  block.Trap,
			Scope:  block.ScopeMX,
			Until:  now.Add(time.Hour),
		}
		if _, err := w.opts.Table.Apply(e, now); err != nil {
			t.Fatal(err)
		}
	}

	w.BeginLines()
	w.EndLines("log", []byte("end"))
	w.RecordScoreReset(netip.MustParsePrefix("192.0.2.1/32"))
	if err := w.Sync(); err != nil {
		t.Fatal(err)
	}
	w.QueueBatch()

	// Only a part of the backlog is queued, and the rest counts as a full queue.
	inMemory := 0
	for i, b := range w.queue {
		inMemory += len(b.Entries)
		if b.Checkpoints != nil && i != len(w.queue)-1 {
			t.Errorf("the checkpoint is in batch %d of %d, want it in the last", i+1, len(w.queue))
		}
	}
	if inMemory > 2*batchSize {
		t.Errorf("the queue holds %d entries, want at most %d", inMemory, 2*batchSize)
	}
	if !w.isQueueFull() {
		t.Error("isQueueFull() = false, want true")
	}
	if got := w.PendingScoreResets(); len(got) != 1 {
		t.Errorf("before Commit, PendingScoreResets() = %v, want one prefix", got)
	}

	// A commit writes all of it.
	if err := w.Commit(); err != nil {
		t.Fatal(err)
	}

	var gotEntries, gotScores int
	err := w.file.Load(LoadFuncs{
		Entry:       func(block.Entry) { gotEntries++ },
		ScoreRecord: func(_, _ []byte) { gotScores++ },
		Extra:       func(string, []byte) {},
		Checkpoint:  func(string, []byte) {},
	})
	if err != nil {
		t.Fatalf("Load: %v", err)
	}
	if gotEntries != entries {
		t.Errorf("the file has %d entries, want %d", gotEntries, entries)
	}
	if gotScores != scores {
		t.Errorf("the file has %d scores, want %d", gotScores, scores)
	}
	if got := w.PendingScoreResets(); len(got) != 0 {
		t.Errorf("after Commit, PendingScoreResets() = %v, want none", got)
	}
}
