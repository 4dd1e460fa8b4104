package oldlogs

import (
	"bytes"
	"io"
)

const (
	// maxLineLength is the length in bytes to which log lines are truncated, as in the live agent.
	maxLineLength = 64 << 10
	// chunkSize is the number of bytes read at a time, and numChunks is the number of buffers. One buffer is filled
	// while the lines in the other are parsed.
	chunkSize = 8 * maxLineLength
	numChunks = 2
)

// lineReader splits a stream into lines. A separate goroutine reads and decompresses the stream and finds the newlines,
// because parsing alone keeps one core busy. A lineReader is not safe for concurrent use, and must be closed.
type lineReader struct {
	freeChunks, fullChunks chan *lineChunk
	quit, done             chan struct{}

	chunk     *lineChunk // chunk from which lines are currently returned
	lineIndex int        // index of the next line in the chunk
	offset    int        // offset of the next line in the chunk
	err       error      // io.EOF or the read error to return after the last line
}

// A lineChunk is a buffer of complete lines.
type lineChunk struct {
	buf         []byte
	firstOffset int     // offset of the first line
	lineEnds    []int32 // offsets of the line ends; the last line of a stream may lack a newline
	err         error   // non-nil if this is the last chunk
}

// newLineReader starts reading r in the background. The caller must not read from r afterwards.
func newLineReader(r io.Reader) *lineReader {
	lr := &lineReader{
		freeChunks: make(chan *lineChunk, numChunks),
		fullChunks: make(chan *lineChunk, numChunks),
		quit:       make(chan struct{}),
		done:       make(chan struct{}),
	}
	for range numChunks {
		lr.freeChunks <- &lineChunk{buf: make([]byte, chunkSize)}
	}
	go lr.readLoop(r)
	return lr
}

// next returns the next line without its line terminator, truncated to maxLineLength bytes. The line is valid until the
// next call. After the last line, next returns io.EOF or the error that ended the stream.
func (lr *lineReader) next() ([]byte, error) {
	for lr.chunk == nil || lr.lineIndex == len(lr.chunk.lineEnds) {
		if lr.err != nil {
			return nil, lr.err
		}
		if lr.chunk != nil {
			lr.freeChunks <- lr.chunk
		}
		lr.chunk = <-lr.fullChunks
		lr.lineIndex = 0
		lr.offset = lr.chunk.firstOffset
		lr.err = lr.chunk.err
	}

	end := int(lr.chunk.lineEnds[lr.lineIndex])
	line := lr.chunk.buf[lr.offset:end]
	lr.offset = end + 1
	lr.lineIndex++

	if n := len(line); n > 0 && line[n-1] == '\r' {
		line = line[:n-1]
	}
	return line[:min(len(line), maxLineLength)], nil
}

// close stops the reader. A read in progress may continue; the done channel is closed when it has returned.
func (lr *lineReader) close() { close(lr.quit) }

func (lr *lineReader) readLoop(r io.Reader) {
	defer close(lr.done)
	var rest []byte // start of a line that continues in the next chunk
	skip := false   // whether the remainder of an overlong line is being skipped

	for {
		var chunk *lineChunk
		select {
		case chunk = <-lr.freeChunks:
		case <-lr.quit:
			return
		}

		rest, skip = chunk.fill(r, rest, skip)
		select {
		case lr.fullChunks <- chunk:
		case <-lr.quit:
			return
		}
		if chunk.err != nil {
			return
		}
	}
}

// fill reads from r until the chunk has at least one line or the stream ends. It starts with rest, the incomplete last
// line of the previous chunk. If skip is true, it first discards the remainder of an overlong line. It returns rest and
// skip for the next chunk.
func (c *lineChunk) fill(r io.Reader, rest []byte, skip bool) ([]byte, bool) {
	c.firstOffset = 0
	c.err = nil

	// Collect the offsets in a local variable and assign c.lineEnds only once, to avoid false sharing with the parser
	// goroutine.
	ends := c.lineEnds[:0]
	filled := copy(c.buf, rest)
	scanned := filled // bytes before this offset have been searched for newlines

	for len(ends) == 0 && c.err == nil {
		var n int
		n, c.err = r.Read(c.buf[filled:])
		filled += n
		for {
			i := bytes.IndexByte(c.buf[scanned:filled], '\n')
			if i < 0 {
				scanned = filled
				break
			}
			scanned += i + 1
			if skip {
				skip = false
				c.firstOffset = scanned
			} else {
				ends = append(ends, int32(scanned-1))
			}
		}

		switch {
		case skip:
			filled, scanned = 0, 0
		case len(ends) == 0 && c.firstOffset > 0: // make room for the line that follows the skipped one
			filled = copy(c.buf, c.buf[c.firstOffset:filled])
			c.firstOffset = 0
			scanned = filled
		case len(ends) == 0 && filled == len(c.buf): // the line fills the buffer: keep its start and skip the rest
			c.lineEnds = append(ends, int32(filled))
			return nil, true
		}
	}

	rest = c.buf[c.firstOffset:filled]
	if n := len(ends); n > 0 {
		rest = c.buf[ends[n-1]+1 : filled]
	}
	if c.err == io.EOF && len(rest) > 0 { // after an error, the line may end in the middle of an IP address
		ends = append(ends, int32(filled))
	}
	c.lineEnds = ends
	return rest, skip
}

// HasInnerCR reports whether text contains a CR that is followed by more text.
func HasInnerCR(text []byte) bool {
	i := bytes.IndexByte(text, '\r')
	return i >= 0 && len(bytes.TrimLeft(text[i:], "\r")) > 0
}

// crToLFReader converts a log whose lines end in CR alone. It must not be used for other logs, in which a client could
// forge lines with a CR.
type crToLFReader struct{ r io.Reader }

func (c crToLFReader) Read(b []byte) (int, error) {
	n, err := c.r.Read(b)
	for i := range b[:n] {
		if b[i] == '\r' {
			b[i] = '\n'
		}
	}
	return n, err
}
