package replay

import (
	"bytes"
	"io"
)

const (
	// maxReplayLine is how many bytes of a line are used. The rest is skipped, as in the live agent.
	maxReplayLine = 64 << 10
	// lineBlock is how many bytes are read at a time. lineBlocks is how many such pieces there are: one is filled while the
	// lines of another are parsed.
	lineBlock  = 8 * maxReplayLine
	lineBlocks = 2
)

// lines splits a stream into lines. A separate goroutine reads and unpacks the stream and searches for newlines, because
// parsing alone keeps a core busy. Only one goroutine may use it at a time. close ends it.
type lines struct {
	free, full chan *linePiece
	quit, done chan struct{}
	piece      *linePiece // the piece whose lines next returns
	line       int        // the number of the next line in the piece
	start      int        // where the next line begins
	err        error      // what next returns after the last line: io.EOF, or an error
}

// A linePiece has whole lines.
type linePiece struct {
	buf  []byte
	from int     // where the first line begins
	ends []int32 // where the newlines are; the last line of a stream may have none
	err  error   // set if this is the last piece
}

// newLines starts to read r. Nobody else may read r from then on.
func newLines(r io.Reader) *lines {
	l := &lines{free: make(chan *linePiece, lineBlocks), full: make(chan *linePiece, lineBlocks), quit: make(chan struct{}), done: make(chan struct{})}
	for range lineBlocks {
		l.free <- &linePiece{buf: make([]byte, lineBlock)}
	}
	go l.pump(r)
	return l
}

// next returns the next line without its line end, and at most maxReplayLine bytes of it. The line is valid until the next
// call. After the last line it returns io.EOF or the error that ended the stream.
func (l *lines) next() ([]byte, error) {
	for l.piece == nil || l.line == len(l.piece.ends) {
		if l.err != nil {
			return nil, l.err
		}
		if l.piece != nil {
			l.free <- l.piece
		}
		l.piece, l.line = <-l.full, 0
		l.start, l.err = l.piece.from, l.piece.err
	}
	end := int(l.piece.ends[l.line])
	line := l.piece.buf[l.start:end]
	l.start = end + 1
	l.line++
	if n := len(line); n > 0 && line[n-1] == '\r' {
		line = line[:n-1]
	}
	return line[:min(len(line), maxReplayLine)], nil
}

// close ends reading. A read that has begun may continue after that; done is closed when it has ended.
func (l *lines) close() { close(l.quit) }

func (l *lines) pump(r io.Reader) {
	defer close(l.done)
	var rest []byte // the beginning of a line whose end is in the next piece
	skip := false   // the end of a long line comes next, and is skipped
	for {
		var p *linePiece
		select {
		case p = <-l.free:
		case <-l.quit:
			return
		}
		rest, skip = p.fill(r, rest, skip)
		select {
		case l.full <- p:
		case <-l.quit:
			return
		}
		if p.err != nil {
			return
		}
	}
}

// fill reads until the piece has at least one line, or the stream ends.
func (p *linePiece) fill(r io.Reader, rest []byte, skip bool) ([]byte, bool) {
	p.from, p.err = 0, nil
	ends := p.ends[:0] // written once at the end: see replay.batch
	have := copy(p.buf, rest)
	seen := have // there is no newline before it
	for len(ends) == 0 && p.err == nil {
		var n int
		n, p.err = r.Read(p.buf[have:])
		for have += n; ; {
			i := bytes.IndexByte(p.buf[seen:have], '\n')
			if i < 0 {
				seen = have
				break
			}
			if seen += i + 1; skip {
				skip, p.from = false, seen
			} else {
				ends = append(ends, int32(seen-1))
			}
		}
		switch {
		case skip:
			have, seen = 0, 0
		case len(ends) == 0 && p.from > 0: // make room for the line after the skipped one
			have = copy(p.buf, p.buf[p.from:have])
			p.from, seen = 0, have
		case len(ends) == 0 && have == len(p.buf): // a long line: its beginning is enough
			p.ends = append(ends, int32(have))
			return nil, true
		}
	}
	rest = p.buf[p.from:have]
	if n := len(ends); n > 0 {
		rest = p.buf[ends[n-1]+1 : have]
	}
	if p.err != nil && len(rest) > 0 {
		ends = append(ends, int32(have))
	}
	p.ends = ends
	return rest, skip
}
