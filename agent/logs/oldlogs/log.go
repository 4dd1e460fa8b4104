package oldlogs

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// headSize is the number of bytes at the start of a log that are inspected before it is read.
const headSize = maxLineLength

// A Log is an old log that an Opener has opened: a file, which may be compressed, or a stream such as standard input.
// Read it with either Next or Text.
//
// Its lines may have a wrapper: grep may have put a file name before each, or a container runtime may have stored each
// as a JSON record. After DetectWrapper, Next returns the lines without it.
type Log struct {
	Name    string
	RefTime time.Time // timestamps without a year are placed in the twelve months before this time
	Head    []byte    // start of the decompressed text

	file   *io.SectionReader // content of a regular file
	stream io.Reader         // content of a log that can be read only once; nil if file is set
	info   os.FileInfo       // nil unless the log is a regular file, which standard input may be too
	closer io.Closer         // may be nil

	openText func() (io.Reader, error) // returns the decompressed text from its start
	onRead   func(n int)               // called with the number of raw bytes after each read; may be nil

	lines      *lineReader // nil until the first line is read
	lineNumber int         // number of the last line read
	lineRef    time.Time   // takes the place of RefTime for the last line, because a record has its own time
	skipped    error       // why the last line read yielded no log line; nil if it did

	records   record.Options     // how to decode the lines if they turn out to be records
	unwrapper *maillog.Unwrapper // nil if the lines have no wrapper
}

// readHead sets l.Head and l.openText.
func (l *Log) readHead(ctx context.Context) error {
	text, err := l.decode(ctx)
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", l.Name, err)
	}

	head, _ := text.Peek(headSize) // an error recurs when the log is read
	l.Head = bytes.Clone(head)
	if l.file == nil { // a stream cannot be rewound, so keep the reader, which still buffers the head
		l.openText = func() (io.Reader, error) { return text, nil }
	} else {
		// Discard the decoder until the file is read, because it can take megabytes and hundreds of files may be open.
		l.openText = func() (io.Reader, error) { return l.decode(ctx) }
	}
	return nil
}

// decode returns the decompressed text of the log from its start. A byte order mark selects its encoding. If all lines
// end in CR alone, it converts them.
func (l *Log) decode(ctx context.Context) (*bufio.Reader, error) {
	raw := l.stream
	name := l.Name
	if l.file != nil {
		raw = io.NewSectionReader(l.file, 0, l.file.Size())
		if startsWithText(l.file) {
			name = "" // ignore the extension of a file that was decompressed without being renamed
		}
	}

	decompressed, err := Decompress(ctx, progressReader{raw, l}, name)
	if err != nil {
		return nil, err
	}

	text := bufio.NewReaderSize(transform.NewReader(decompressed, unicode.BOMOverride(transform.Nop)), headSize)
	head, _ := text.Peek(headSize) // the next read returns an error again
	if bytes.IndexByte(head, '\n') < 0 && HasInnerCR(head) {
		text = bufio.NewReaderSize(crToLFReader{text}, headSize)
	}
	return text, nil
}

// startsWithText reports whether the first 16 bytes of a file are ASCII text.
func startsWithText(file io.ReaderAt) bool {
	head := make([]byte, 16)
	_, err := file.ReadAt(head, 0)
	return err == nil && !slices.ContainsFunc(head, func(c byte) bool { return c < '\t' || c > '~' })
}

// progressReader reports the number of bytes read to the log's onRead function.
type progressReader struct {
	r   io.Reader
	log *Log
}

func (p progressReader) Read(b []byte) (int, error) {
	n, err := p.r.Read(b)
	if p.log.onRead != nil {
		p.log.onRead(n)
	}
	return n, err
}

// DetectWrapper detects whether grep or a container runtime has wrapped the lines. If so, Next removes the wrapper.
func (l *Log) DetectWrapper(p *maillog.Parser, mta maillog.MTA) {
	p.SwitchLog(l.Name, mta) // the log's formats are needed to detect its wrapper
	isWholeLog := len(l.Head) < headSize
	l.unwrapper = p.DetectWrapper(l.Head, isWholeLog, l.records)
}

// unwrap removes the wrapper of a line, and sets l.lineRef and l.skipped. It returns an empty line if there is no log
// line inside.
func (l *Log) unwrap(raw []byte) []byte {
	if l.unwrapper == nil {
		l.lineRef = l.RefTime
		return raw
	}

	line, err := l.unwrapper.Unwrap(raw, l.RefTime)
	l.lineRef = line.RefTime
	l.skipped = err
	return line.Text
}

// Next returns the next line without its line terminator, or io.EOF after the last line. The line is valid until the
// next call.
func (l *Log) Next() ([]byte, error) {
	if l.lines == nil {
		text, err := l.openText()
		if err != nil {
			return nil, l.wrapError(err)
		}
		l.lines = newLineReader(text)
	}

	line, err := l.lines.next()
	switch err {
	case nil:
		l.lineNumber++
		return l.unwrap(line), nil
	case io.EOF:
		return nil, io.EOF
	}
	return nil, l.wrapError(err)
}

// LineRef returns the reference time for the timestamp of the last line. If a container runtime has wrapped the line,
// it is in the container's time zone.
func (l *Log) LineRef() time.Time { return l.lineRef }

// Text returns up to maxBytes of the decompressed text.
func (l *Log) Text(maxBytes int64) ([]byte, error) {
	r, err := l.openText()
	if err != nil {
		return nil, l.wrapError(err)
	}
	text, err := io.ReadAll(io.LimitReader(r, maxBytes))
	if err != nil {
		return nil, l.wrapError(err)
	}
	return text, nil
}

func (l *Log) wrapError(err error) error {
	return fmt.Errorf("cannot read %s, line %d: %w", l.Name, l.lineNumber+1, err)
}

// Close closes the log. It may be called more than once.
func (l *Log) Close() {
	if l.closer != nil {
		l.closer.Close()
	}
	if l.lines != nil {
		l.lines.close()
		isStdin := l.file == nil && l.closer == nil
		if !isStdin { // a read from standard input cannot be interrupted
			<-l.lines.done
		}
	}

	l.closer = nil
	l.lines = nil
	l.openText = nil
	l.Head = nil
}
