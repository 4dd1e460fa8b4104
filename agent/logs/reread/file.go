package reread

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// errScanStopped means that the consumer wants no more blocks.
var errScanStopped = errors.New("scan stopped")

const (
	blockSize            = 4 << 20   // maximum size of Block.Text in a plain log
	precedingContextSize = 256 << 10 // approximate size of Block.Preceding
	irrelevantHeadSize   = 16 << 10  // enough records to tell when a block starts
)

// reverseFileReader reads log files and their rotated files backwards, in blocks of a few megabytes. For mail.log, it
// yields the last block of that file first, works back to its start, and continues with mail.log.1. A compressed file
// cannot be read from its end, so its blocks come oldest first.
type reverseFileReader struct {
	ctx            context.Context       // context of the current search
	id             string                // ID of the input that the files belong to
	paths          []string              // the input's current files, most recently written first
	isRelevant     func(raw []byte) bool // reports whether a block may contain a match
	onError        func(error)           // called for each file that cannot be read to its end
	program        string                // program that the container runs, for container logs
	parseTimestamp stream.TimestampFunc
}

// blocks yields the blocks of all files, one file after the other.
func (f *reverseFileReader) blocks(yield func(Block) bool) {
	rotated, err := oldlogs.Rotated(f.paths, time.Time{})
	if err != nil {
		f.onError(err)
	}
	// A glob pattern may have matched a rotated file already.
	rotated = slices.DeleteFunc(rotated, func(path string) bool { return slices.Contains(f.paths, path) })

	for _, path := range slices.Concat(f.paths, rotated) {
		err := f.scanFile(path, yield)
		if errors.Is(err, errScanStopped) || f.ctx.Err() != nil {
			return
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // a missing file has just been rotated
			f.onError(fmt.Errorf("cannot read %s: %w", path, err))
		}
	}
}

// isReadable reports whether any part of the log can be read. Right after a rotation, only rotated files may exist.
func (f *reverseFileReader) isReadable() bool {
	for _, path := range f.paths {
		file, _, err := tail.OpenRegular(path)
		if err == nil {
			file.Close()
			return true
		}
		if !errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if rotated, _ := oldlogs.Rotated([]string{path}, time.Time{}); len(rotated) > 0 {
			return true
		}
	}
	return false
}

// scanFile yields the blocks of one file.
func (f *reverseFileReader) scanFile(path string, yield func(Block) bool) error {
	file, fi, err := tail.OpenRegular(path)
	if err != nil {
		return err
	}
	defer file.Close()

	isCompressed := oldlogs.IsCompressed(path)
	var format *record.Format // plain lines or a container's records; detected with the first block
	yieldBlock := func(preceding, text []byte, hasNewerRest bool) bool {
		if format == nil {
			head := text // a compressed file is read from its start
			if !isCompressed {
				head = make([]byte, record.HeadSize)
				n, _ := file.ReadAt(head, 0) // after an error, the text is searched as it is
				head = head[:n]
			}
			detected, _ := record.DetectGrowing(head, f.parseTimestamp)
			format = &detected
		}

		b := Block{
			InputID:   f.id,
			Preceding: preceding,
			Text:      text,
			Size:      len(text),
			Relevant:  f.isRelevant(text),
			refTime:   fi.ModTime(),

			HasNewerRest: hasNewerRest,
		}
		if *format != record.Plain {
			f.decode(&b, *format)
		}
		return f.ctx.Err() == nil && yield(b)
	}

	if isCompressed {
		return scanCompressed(f.ctx, file, path, yieldBlock)
	}
	return scanBackward(file, fi.Size(), yieldBlock)
}

// decode prepares a block of a container's records. Decoding is slow, so of an irrelevant block it keeps only the
// start, which shows how far back the search has got. It leaves independent records to be decoded on demand.
func (f *reverseFileReader) decode(b *Block, format record.Format) {
	newDecodeFunc := func() (*record.Decoder, decodeFunc) {
		d := record.NewDecoder(record.NewZoneDetector(f.parseTimestamp, nil), record.Options{Program: f.program})
		return d, func(raw []byte) (record.Line, error) { return d.Decode(format, bytes.TrimRight(raw, "\r\n")) }
	}

	head := *b
	head.Preceding = nil
	head.Text = b.Text[:min(len(b.Text), irrelevantHeadSize)]
	headDecoder, decodeHead := newDecodeFunc()
	head.decodeWith(decodeHead)
	if !b.Relevant {
		*b = head
		return
	}
	b.head = &head

	if !record.AreIndependent(format, b.Preceding) || !record.AreIndependent(format, b.Text) {
		_, decodeInOrder := newDecodeFunc()
		b.decodeWith(decodeInOrder)
		return
	}

	// The decoder of the head has learned the time zone.
	b.decodeRecord = func(raw []byte) (record.Line, error) {
		headDecoder.ForgetPending()
		return decodeHead(raw)
	}
}

// A blockFunc receives the fields of a Block, and reports whether the scan should continue.
type blockFunc = func(preceding, text []byte, hasNewerRest bool) bool

// scanBackward reads f backwards from the offset end, and calls yield for each block of whole lines. preceding holds
// the lines before the block. They are read again as the end of the next block:
//
//	| partial line | preceding | text |
//	^ start                    ^      ^ end
//	                           the next block's end
func scanBackward(f io.ReaderAt, end int64, yield blockFunc) error {
	buf := make([]byte, min(end, precedingContextSize+blockSize))
	for end > 0 {
		start := max(0, end-int64(len(buf)))
		n, err := f.ReadAt(buf[:end-start], start)
		if err != nil && err != io.EOF {
			return err
		}

		lines := buf[:n]
		precedingSize := 0
		if start > 0 {
			lines = lines[bytes.IndexByte(lines, '\n')+1:] // skip the partial first line
			precedingSize = nextLineStart(lines, precedingContextSize)
		}
		text := lines[precedingSize:]
		if !yield(lines[:precedingSize], text, false) {
			return errScanStopped
		}

		end = start // the buffer begins at the start of the file, or holds a line as long as a block
		if precedingSize > 0 {
			end += int64(n - len(text)) // the start of text
		}
	}
	return nil
}

// nextLineStart returns the offset of the first line in b that starts after offset at, or 0 if there is none.
func nextLineStart(b []byte, at int) int {
	at = min(at, len(b))
	_, rest, _ := bytes.Cut(b[at:], []byte("\n"))
	if len(rest) == 0 {
		return 0
	}
	return len(b) - len(rest)
}

// scanCompressed decompresses f from the start and calls yield for each block of whole lines, and the lines before it.
func scanCompressed(ctx context.Context, f *os.File, name string, yield blockFunc) error {
	in, err := oldlogs.Decompress(ctx, f, name)
	if err != nil {
		return err
	}

	buf := make([]byte, precedingContextSize+blockSize)
	precedingSize := 0 // size of the lines at the start of buf that have been yielded before
	filled := 0        // number of bytes in buf
	for {
		n, err := io.ReadFull(in, buf[filled:]) // the lines before an error are still yielded
		filled += n

		// The block ends after the last complete line. The rest stays in buf for the next block.
		textEnd := bytes.LastIndexByte(buf[:filled], '\n') + 1
		atEnd := err == io.EOF || err == io.ErrUnexpectedEOF
		isOverlong := err == nil && textEnd <= precedingSize // a line is as long as a block
		if atEnd || isOverlong {
			textEnd = filled
		}

		if textEnd > precedingSize && !yield(buf[:precedingSize], buf[precedingSize:textEnd], !atEnd) {
			return errScanStopped
		}
		if atEnd {
			return nil
		}
		if err != nil {
			return err
		}

		// Keep the last lines as the context of the next block.
		contextStart := max(0, textEnd-precedingContextSize)
		keepFrom := cmp.Or(nextLineStart(buf[:textEnd], contextStart), textEnd)
		precedingSize = textEnd - keepFrom
		filled = copy(buf, buf[keepFrom:filled])
	}
}
