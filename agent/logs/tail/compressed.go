package tail

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"

	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

const (
	// decompressorLookBehind is how far a read can start before the previous one without a second decompression.
	decompressorLookBehind = record.HeadSize
	// decompressorStep is the number of bytes that are decompressed at a time.
	decompressorStep = 256 << 10
)

// A decompressor reads the text of a compressed file by its offsets, so that the file can be followed like any other.
// It is fast only for reads that move forward. It stores no more of the text than the last read needs.
//
// The text ends where the file is damaged or incomplete. If the file then grows, reading continues.
type decompressor struct {
	file     *os.File
	canceled func() error // interrupts a read that skips much text

	source    *io.SectionReader // the compressed data; nil before the first read
	decoder   io.Reader         // nil before the first read and after the last one, because it can take megabytes
	err       error             // why the decoder has stopped: io.EOF at the proper end of the text
	window    []byte            // the text that was decompressed last
	start     int64             // offset of the window
	firstText []byte            // the head, as far as it has been decompressed
	verified  bool              // verify has checked the file
}

// ReadAt implements io.ReaderAt.
func (d *decompressor) ReadAt(b []byte, offset int64) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	if d.source == nil || offset < d.start || d.hasGrown() {
		d.restart()
	}

	for wantEnd := offset + int64(len(b)); d.end() < wantEnd && d.err == nil; {
		if err := d.canceled(); err != nil {
			return 0, err
		}
		d.discardBefore(min(offset, d.end()) - decompressorLookBehind)
		d.decompress(int(min(wantEnd-d.end(), decompressorStep)))
	}

	n := copy(b, d.window[min(offset, d.end())-d.start:])
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

// verify decompresses the whole file once, and discards its text if it is corrupt. A decoder returns garbled lines long
// before it reaches the checksum. The text of a file that is merely incomplete is correct. The only error is a
// cancellation.
func (d *decompressor) verify() error {
	if d.verified {
		return nil
	}

	probe := &decompressor{file: d.file, canceled: d.canceled}
	if _, err := probe.ReadAt(make([]byte, 1), math.MaxInt64-1); err != io.EOF {
		return err
	}
	if probe.damage() != nil && !errors.Is(probe.err, oldlogs.ErrTruncated) {
		d.source = probe.source
		d.decoder = nil
		d.err = probe.err
		d.window = nil
		d.start = 0
	}
	d.verified = true
	return nil
}

// end returns the offset after the window.
func (d *decompressor) end() int64 { return d.start + int64(len(d.window)) }

// hasGrown reports whether the file has more data than when the decoder stopped.
func (d *decompressor) hasGrown() bool {
	if d.err == nil {
		return false
	}
	fi, err := d.file.Stat()
	return err == nil && fi.Size() > d.source.Size()
}

// restart begins to decompress the data that the file has now.
func (d *decompressor) restart() {
	size := int64(math.MaxInt64)
	if fi, err := d.file.Stat(); err == nil {
		size = fi.Size()
	}

	d.source = io.NewSectionReader(d.file, 0, size)
	d.window = nil
	d.start = 0
	d.decoder, d.err = oldlogs.Decompress(context.Background(), d.source, d.file.Name())
}

// discardBefore removes the text before an offset from the window.
func (d *decompressor) discardBefore(offset int64) {
	if offset > d.start {
		d.window = slices.Delete(d.window, 0, int(offset-d.start))
		d.start = offset
	}
}

// decompress adds up to size bytes to the window.
func (d *decompressor) decompress(size int) {
	oldLen := len(d.window)
	d.window = slices.Grow(d.window, size)
	n, err := io.ReadFull(d.decoder, d.window[oldLen:oldLen+size])
	d.window = d.window[:oldLen+n]
	if d.start == 0 && len(d.window) > len(d.firstText) {
		d.firstText = slices.Clone(d.window[:min(len(d.window), stream.MaxHeadSize)])
	}

	if err == io.ErrUnexpectedEOF { // from ReadFull; the decoder has another error for incomplete data
		err = io.EOF
	}
	if err != nil {
		d.err = err
		d.decoder = nil
	}
}

// head returns the first bytes of the text, as far as they have been read.
func (d *decompressor) head() []byte { return d.firstText }

// minSize returns a lower bound for the size of the text, which is exact once the end has been read. It assumes that
// the unread part of the file does not shrink in decompression.
func (d *decompressor) minSize(fileSize int64) int64 {
	if d.source == nil {
		return fileSize
	}
	if d.err != nil {
		return d.end()
	}
	consumed, _ := d.source.Seek(0, io.SeekCurrent) // cannot fail
	return d.end() + fileSize - consumed
}

// damage returns the error that has ended the text early, or nil.
func (d *decompressor) damage() error {
	if d.err == nil || d.err == io.EOF {
		return nil
	}
	return fmt.Errorf("decompress %s: %w", d.file.Name(), d.err)
}
