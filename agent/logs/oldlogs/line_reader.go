package oldlogs

import (
	"bufio"
	"bytes"
	"io"
)

const (
	// maxLineLength is the length in bytes to which log lines are truncated, as in the live agent.
	maxLineLength = 64 << 10
	// lineBufferSize leaves room for an incomplete line and a whole write of the decompressing goroutine, so that the
	// goroutine can continue while the lines are parsed.
	lineBufferSize = 4 * maxLineLength
)

// lineReader splits a stream into lines. A separate goroutine reads and decompresses the stream, because parsing alone
// keeps one core busy. A lineReader is not safe for concurrent use, and must be closed.
type lineReader struct {
	pipe     *io.PipeReader
	text     *bufio.Reader // reads from pipe
	done     chan struct{} // closed when the goroutine has ended
	skipRest bool          // the last line did not fit into the buffer, and its remainder is unread
}

// newLineReader starts reading r in the background. The caller must not read from r afterwards.
func newLineReader(r io.Reader) *lineReader {
	pipe, writeEnd := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, err := io.Copy(writeEnd, r)
		writeEnd.CloseWithError(err)
	}()
	return &lineReader{pipe: pipe, text: bufio.NewReaderSize(pipe, lineBufferSize), done: done}
}

// next returns the next line without its line terminator, truncated to maxLineLength bytes. The line is valid until the
// next call. After the last line, next returns io.EOF or the error that ended the stream.
func (lr *lineReader) next() ([]byte, error) {
	// Discard the rest of an overlong line. The read below returns any other error again.
	for lr.skipRest {
		_, err := lr.text.ReadSlice('\n')
		lr.skipRest = err == bufio.ErrBufferFull
	}

	line, err := lr.text.ReadSlice('\n')
	switch {
	case err == nil:
		line = line[:len(line)-1]
	case err == bufio.ErrBufferFull:
		lr.skipRest = true
	case err == io.EOF && len(line) > 0: // the last line has no newline
	default: // after a read error, the line is dropped, because it may end in the middle of an IP address
		return nil, err
	}

	line = bytes.TrimSuffix(line, []byte("\r"))
	return line[:min(len(line), maxLineLength)], nil
}

// close stops the reader. A read in progress may continue; the done channel is closed when it has returned.
func (lr *lineReader) close() { lr.pipe.Close() }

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
