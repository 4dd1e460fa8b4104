package reread

import (
	"bytes"
	"cmp"
	"iter"
	"time"

	"github.com/mxshield/mxshield/agent/parse/record"
)

// Block is a section of a log that consists of complete lines, oldest first.
//
// A mail server logs one session in several lines, and a parser needs the earlier ones to understand the later ones.
// Blocks come newest first, so each one also carries some of the lines that precede it.
//
// Text and Preceding may hold a container's records, one for each line. The methods then decode the records that they
// return. To search such text directly, check the words with CanSearchFor, or call Decoded first.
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

	decodeRecord decodeFunc // decodes the records in any order; nil if the block holds lines
}

// A decodeFunc returns the line of a record, which is valid until the next call.
type decodeFunc = func(raw []byte) (record.Line, error)

// Decoded returns b with lines in place of any records.
func (b *Block) Decoded() *Block {
	if b.decodeRecord == nil {
		return b
	}

	decoded := *b
	decoded.decodeWith(b.decodeRecord)
	return &decoded
}

// decodeWith replaces all records in b with their lines.
func (b *Block) decodeWith(decode decodeFunc) {
	b.Preceding, b.precedingRefTimes = decodeAll(bytes.Lines(b.Preceding), decode)
	b.Text, b.textRefTimes = decodeAll(bytes.Lines(b.Text), decode)
	b.decodeRecord = nil
}

// CanSearchFor reports whether b.Text and b.Preceding contain the word wherever a line does.
func (b *Block) CanSearchFor(word []byte) bool {
	return b.decodeRecord == nil || record.IsVerbatim(word)
}

// LineOf returns the line that a line of b.Text or b.Preceding stands for, and its reference time. The line is empty
// for a damaged record.
func (b *Block) LineOf(raw []byte) (line []byte, ref time.Time) {
	if b.decodeRecord == nil {
		return bytes.TrimRight(raw, "\r\n"), b.refTime
	}

	decoded, _ := b.decodeRecord(raw)
	return bytes.Clone(decoded.Text), decoded.RefTime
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
	return b.LineOf(line)
}

func (b *Block) lines(text []byte, refTimes []time.Time) iter.Seq2[[]byte, time.Time] {
	return func(yield func([]byte, time.Time) bool) {
		number := 0
		for raw := range bytes.Lines(text) {
			line, ref := b.LineOf(raw)
			if len(refTimes) > 0 {
				ref = refTimes[min(number, len(refTimes)-1)]
			}
			if !yield(line, ref) {
				return
			}
			number++
		}
	}
}

// Only returns a copy of b that has only the lines at the given offsets in b.Preceding and b.Text. The offsets must be
// in ascending order.
func (b *Block) Only(precedingOffsets, textOffsets []int) *Block {
	part := *b
	part.Preceding, part.precedingRefTimes = linesAt(b.Preceding, b.precedingRefTimes, precedingOffsets)
	part.Text, part.textRefTimes = linesAt(b.Text, b.textRefTimes, textOffsets)
	return part.Decoded()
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
