package tail

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"
)

// These constants are the number of lines in Block.Text and Block.Preceding when the journal is read backwards. The
// blocks are small, because journalctl is slow.
const (
	journalBlockLines     = 5000
	journalPrecedingLines = 500
)

// readBackward yields the journal's log lines in blocks, newest block first. Like Run, it skips records from untrusted
// users.
func (j *Journal) readBackward(ctx context.Context, isRelevant func([]byte) bool, onError func(error)) iter.Seq[Block] {
	return func(yield func(Block) bool) {
		ctx, stop := context.WithCancel(ctx)
		entries := make(chan journalEntry, 256)
		defer func() {
			stop()
			for range entries { // drain until journalctl has exited
			}
		}()
		c := &journalctl{args: j.commandLine("--reverse", "--output=json", "--no-pager", "--output-fields="+journalFields)}
		exited := make(chan error, 1)
		go func() { exited <- c.run(ctx, entries) }() // run closes entries, even if journalctl is not installed
		r := j.newReader(nil)
		var lines [][]byte // collected lines, newest first
		for e := range entries {
			if rec := &e.record; e.err == nil && !rec.partial && rec.uid >= 0 && slices.Contains(r.trustedUIDs, uint32(rec.uid)) {
				line, _, _ := r.recordLine(rec)
				lines = append(lines, line)
			}
			if len(lines) == journalBlockLines+journalPrecedingLines {
				if !yield(j.newBlock(lines[:journalBlockLines], lines[journalBlockLines:], isRelevant)) {
					return
				}
				lines = slices.Clone(lines[journalBlockLines:])
			}
		}
		if err := <-exited; ctx.Err() == nil && !errors.Is(err, errJournalctlExited) {
			onError(fmt.Errorf("cannot read the journal: %w", err))
		}
		if len(lines) > 0 && ctx.Err() == nil {
			yield(j.newBlock(lines, nil, isRelevant))
		}
	}
}

func (j *Journal) newBlock(text, lead [][]byte, isRelevant func([]byte) bool) Block {
	b := Block{InputID: j.ID(), RefTime: time.Now(), Text: joinReversed(text), Preceding: joinReversed(lead)}
	b.Size, b.Relevant = len(b.Text), isRelevant(b.Text)
	return b
}

// joinReversed joins lines, which are ordered newest first, into chronological text.
func joinReversed(lines [][]byte) []byte {
	lines = slices.Clone(lines)
	slices.Reverse(lines)
	return append(bytes.Join(lines, []byte("\n")), '\n')
}
