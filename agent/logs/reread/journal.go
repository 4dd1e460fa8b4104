package reread

import (
	"context"
	"iter"
	"slices"

	"github.com/mxshield/mxshield/agent/logs/journal"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// These constants are the number of records in Block.Text and Block.Preceding when the journal is read backwards. The
// blocks are small, because journalctl is slow.
const (
	journalBlockRecords     = 5000
	journalPrecedingRecords = 500
)

// readJournalBackward yields a journal's lines in blocks, newest block first. It skips records from untrusted users.
// The records that precede one block, and give a parser its context, are also the newest records of the next block.
func readJournalBackward(
	ctx context.Context, j *journal.Input, isRelevant func([]byte) bool, onError func(error),
) iter.Seq[Block] {
	return func(yield func(Block) bool) {
		var records []record.Record // newest first
		for r := range j.Backward(ctx, onError) {
			records = append(records, r)
			if len(records) < journalBlockRecords+journalPrecedingRecords {
				continue
			}

			preceding := records[journalBlockRecords:]
			b := newJournalBlock(j, records[:journalBlockRecords], preceding, isRelevant)
			if !yield(b) {
				return
			}
			records = slices.Clone(preceding)
		}

		if len(records) > 0 && ctx.Err() == nil {
			yield(newJournalBlock(j, records, nil, isRelevant))
		}
	}
}

// newJournalBlock decodes the records of a block and those that precede it. Both are ordered newest first.
func newJournalBlock(j *journal.Input, records, preceding []record.Record, isRelevant func([]byte) bool) Block {
	oldestFirst := func(list []record.Record) iter.Seq[record.Record] {
		list = slices.Clone(list)
		slices.Reverse(list)
		return slices.Values(list)
	}

	b := Block{InputID: j.ID()}
	decode := j.NewDecoder()
	b.Preceding, b.precedingRefTimes = decodeAll(oldestFirst(preceding), decode)
	b.Text, b.textRefTimes = decodeAll(oldestFirst(records), decode)
	b.Size = len(b.Text)
	b.Relevant = isRelevant(b.Text)
	return b
}
