// Package reread gives access to the lines that log inputs have retained on disk. It lists the files and journals
// behind an input, and reads them from newest to oldest.
package reread

import (
	"bytes"
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// Block is a section of a log that consists of complete lines, oldest first.
//
// A mail server logs one session in several lines, and a parser needs the earlier ones to understand the later ones.
// Blocks come newest first, so each one also carries some of the lines that precede it.
type Block struct {
	InputID   string // ID of the input that the block comes from
	Preceding []byte // lines just before Text, parsed only for session context
	Text      []byte
	Size      int  // size of the block in the log, in bytes
	Relevant  bool // the block may contain a match; see Backward

	// HasNewerRest is set in a compressed file if newer lines may follow the block.
	HasNewerRest bool

	// A reference time supplies the year and the zone for a timestamp that lacks them, such as "Jan 31 12:00:00".
	refTime time.Time // time of the last write to the log
	// If the lines were decoded from the records of a container or the journal, each has its own reference time.
	precedingRefTimes, textRefTimes []time.Time

	head *Block // the first lines of a relevant block of a container's records
}

// AsIrrelevant returns the lines that Backward would have yielded if the block were irrelevant.
func (b *Block) AsIrrelevant() *Block { return cmp.Or(b.head, b) }

// Lines yields each line of b.Text, with the reference time that completes a timestamp without a year or zone.
func (b *Block) Lines() iter.Seq2[[]byte, time.Time] { return b.lines(b.Text, b.textRefTimes) }

// PrecedingLines is like Lines, for b.Preceding.
func (b *Block) PrecedingLines() iter.Seq2[[]byte, time.Time] {
	return b.lines(b.Preceding, b.precedingRefTimes)
}

// LastLine returns the last line of b.Text, and its reference time.
func (b *Block) LastLine() (line []byte, ref time.Time) {
	text := bytes.TrimRight(b.Text, "\r\n")
	line = text[bytes.LastIndexByte(text, '\n')+1:]
	if n := len(b.textRefTimes); n > 0 {
		return line, b.textRefTimes[n-1]
	}
	return line, b.refTime
}

func (b *Block) lines(text []byte, refTimes []time.Time) iter.Seq2[[]byte, time.Time] {
	return func(yield func([]byte, time.Time) bool) {
		ref := b.refTime
		remaining := refTimes
		for line := range bytes.Lines(text) {
			if len(remaining) > 0 {
				ref = remaining[0]
				remaining = remaining[1:]
			}
			if !yield(bytes.TrimRight(line, "\r\n"), ref) {
				return
			}
		}
	}
}

// Only returns a copy of b that has only the lines at the given offsets in b.Preceding and b.Text. The offsets must be
// in ascending order.
func (b *Block) Only(precedingOffsets, textOffsets []int) *Block {
	part := *b
	part.Preceding, part.precedingRefTimes = linesAt(b.Preceding, b.precedingRefTimes, precedingOffsets)
	part.Text, part.textRefTimes = linesAt(b.Text, b.textRefTimes, textOffsets)
	return &part
}

// linesAt returns the lines at the given offsets, and their reference times if each line has its own.
func linesAt(text []byte, refTimes []time.Time, offsets []int) (lines []byte, lineRefTimes []time.Time) {
	newline := []byte("\n")
	lineNumber, previous := 0, 0
	for _, offset := range offsets {
		line, _, _ := bytes.Cut(text[offset:], newline)
		lines = append(lines, line...)
		lines = append(lines, newline...)

		if len(refTimes) > 0 {
			lineNumber += bytes.Count(text[previous:offset], newline)
			previous = offset
			// A record can have several lines. As in Block.Lines, the last time then applies to the excess.
			lineRefTimes = append(lineRefTimes, refTimes[min(lineNumber, len(refTimes)-1)])
		}
	}
	return lines, lineRefTimes
}

// decodeAll returns the lines that decode yields for the records, and their reference times.
func decodeAll[R any](records iter.Seq[R], decode func(R) (record.Line, error)) (text []byte, refTimes []time.Time) {
	for r := range records {
		if line, err := decode(r); err == nil {
			text = append(text, line.Text...)
			text = append(text, '\n')
			refTimes = append(refTimes, line.RefTime)
		}
	}
	return text, refTimes
}

// Backward reads the logs of the inputs, including rotated files, from newest to oldest. It yields one block from
// each log in turn. The blocks within a compressed file come oldest first. A block is valid until the next one is
// yielded.
//
// isRelevant reports whether a block's raw text may contain a match. It is called once for each block, just before the
// block is yielded. If a file holds a container's records, only the first lines of an irrelevant block are yielded,
// because decoding is slow.
//
// unread lists the IDs of the inputs that cannot be reread, such as sockets. onError is called during the iteration for
// each log that cannot be read to its end; it may be nil.
func Backward(
	ctx context.Context, inputs []stream.Input, isRelevant func(raw []byte) bool, onError func(error),
) (blocks iter.Seq[Block], unread []string) {
	if onError == nil {
		onError = func(error) {}
	}

	var logs []iter.Seq[Block]
	for _, in := range inputs {
		found, ok := reverseReaders(ctx, in, isRelevant, onError)
		if !ok {
			unread = append(unread, in.ID())
		}
		logs = append(logs, found...)
	}
	return interleave(ctx, logs), unread
}

// reverseReaders returns a block iterator for each log of an input. ok is false if the input retains no readable log.
func reverseReaders(
	ctx context.Context, in stream.Input, isRelevant func([]byte) bool, onError func(error),
) (logs []iter.Seq[Block], ok bool) {
	files, journals := backingLogs(in)
	for _, j := range journals {
		logs = append(logs, readJournalBackward(ctx, j, isRelevant, onError))
	}
	if len(files) == 0 {
		return logs, len(logs) > 0
	}

	reader := reverseFileReader{
		ctx:        ctx,
		id:         in.ID(),
		paths:      files,
		isRelevant: isRelevant,
		onError:    onError,
		program:    ContainerProgram(in),
	}
	if in, ok := in.(interface{ FileOptions() tail.FileOptions }); ok {
		reader.parseTimestamp = in.FileOptions().ParseTimestamp
	}
	return append(logs, reader.blocks), reader.isReadable()
}

// interleave yields one block from each log in turn.
func interleave(ctx context.Context, logs []iter.Seq[Block]) iter.Seq[Block] {
	if len(logs) == 1 {
		return logs[0]
	}
	return func(yield func(Block) bool) {
		var readers []func() (Block, bool)
		for _, log := range logs {
			pull, stop := iter.Pull(log)
			defer stop()
			readers = append(readers, pull)
		}

		// The readers form a queue. One that has yielded a block goes to the back.
		for len(readers) > 0 {
			pull := readers[0]
			readers = readers[1:]
			b, ok := pull()
			if !ok {
				continue
			}
			if ctx.Err() != nil || !yield(b) {
				return
			}
			readers = append(readers, pull)
		}
	}
}
