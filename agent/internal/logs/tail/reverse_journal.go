package tail

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// These constants are the number of records in Block.Text and Block.Preceding when the journal is read backwards. The
// blocks are small, because journalctl is slow.
const (
	journalBlockRecords     = 5000
	journalPrecedingRecords = 500
)

// readBackward yields the journal's log lines in blocks, newest block first. Like Run, it skips records from untrusted
// users.
func (j *Journal) readBackward(ctx context.Context, isRelevant func([]byte) bool, onError func(error)) iter.Seq[Block] {
	return func(yield func(Block) bool) {
		ctx, stop := context.WithCancel(ctx)
		entries := make(chan record.Record, 256)
		defer func() {
			stop()
			for range entries { // drain until journalctl has exited
			}
		}()
		c := &journalctl{args: j.commandLine("--reverse")}
		exited := make(chan error, 1)
		go func() { exited <- c.run(ctx, entries) }() // run closes entries, even if journalctl is not installed

		var records []record.Record // newest first
		for r := range entries {
			records = append(records, r)
			if len(records) == journalBlockRecords+journalPrecedingRecords {
				if !yield(j.newBlock(records[:journalBlockRecords], records[journalBlockRecords:], isRelevant)) {
					return
				}
				records = slices.Clone(records[journalBlockRecords:])
			}
		}

		if err := <-exited; ctx.Err() == nil && !errors.Is(err, errJournalctlExited) {
			onError(fmt.Errorf("cannot read the journal: %w", err))
		}
		if len(records) > 0 && ctx.Err() == nil {
			yield(j.newBlock(records, nil, isRelevant))
		}
	}
}

// newBlock decodes the records of a block and those that precede it. Both are ordered newest first.
func (j *Journal) newBlock(records, preceding []record.Record, isRelevant func([]byte) bool) Block {
	oldestFirst := func(list []record.Record) iter.Seq[record.Record] {
		list = slices.Clone(list)
		slices.Reverse(list)
		return slices.Values(list)
	}

	b := Block{InputID: j.ID()}
	reader := j.newReader(nil)
	b.Preceding, b.precedingRefTimes = decodeAll(oldestFirst(preceding), reader.decode)
	b.Text, b.textRefTimes = decodeAll(oldestFirst(records), reader.decode)
	b.Size = len(b.Text)
	b.Relevant = isRelevant(b.Text)
	return b
}
