package oldlogs

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
)

// shortReader returns its bytes in reads of random size, followed by err.
type shortReader struct {
	b   []byte
	r   *rand.Rand
	max int
	err error
}

func (d *shortReader) Read(p []byte) (int, error) {
	n := copy(p[:min(len(p), d.r.IntN(d.max)+1)], d.b)
	d.b = d.b[n:]
	if len(d.b) == 0 && (n == 0 || d.r.IntN(2) == 0) {
		return n, d.err
	}
	return n, nil
}

// TestLineReaderHandlesAnyReadSize checks that the lines do not depend on the size of the reads, for short and overlong
// lines.
func TestLineReaderHandlesAnyReadSize(t *testing.T) {
	broken := errors.New("broken")
	for seed := range uint64(60) {
		r := rand.New(rand.NewPCG(seed, 1))
		var text []byte
		lengths := []int{0, 1, 100, maxLineLength, maxLineLength + 1, chunkSize - 1, chunkSize, chunkSize + 1, 2*chunkSize + 7}
		for range r.IntN(40) {
			n := r.IntN(200)
			if r.IntN(8) == 0 {
				n = max(0, lengths[r.IntN(len(lengths))]+r.IntN(3)-1)
			}
			line := bytes.Repeat([]byte{byte('a' + r.IntN(26))}, n)
			text = append(append(text, line...), []string{"\n", "\r\n", "\r\r\n"}[r.IntN(3)]...)
		}
		if r.IntN(2) == 0 {
			text = append(text, "a last line\r"...)
		}
		var want [][]byte
		for line := range bytes.Lines(text) {
			line = bytes.TrimSuffix(line, []byte("\n"))
			if len(line) <= chunkSize { // longer lines are truncated
				line = bytes.TrimSuffix(line, []byte("\r"))
			}
			want = append(want, line[:min(len(line), maxLineLength)])
		}
		end := []error{io.EOF, broken}[seed%2]
		if end == broken {
			want = want[:bytes.Count(text, []byte("\n"))] // an incomplete last line is discarded
		}
		l := newLineReader(&shortReader{text, r, []int{1, 100, 1 << 20}[r.IntN(3)] * (1 + len(text)/2000), end})
		for i := 0; ; i++ {
			line, err := l.next()
			if err != nil {
				if _, again := l.next(); err != end || again != end || i != len(want) || line != nil {
					t.Errorf("seed %d: %d lines of %d, then %v and %v", seed, i, len(want), err, again)
				}
				break
			}
			if i >= len(want) || !bytes.Equal(line, want[i]) {
				t.Fatalf("seed %d, line %d: %d bytes, %.20q", seed, i, len(line), line)
			}
		}
		<-l.done
	}
}

func TestLineReaderCloseStopsGoroutine(t *testing.T) {
	for read := range 3 {
		l := newLineReader(&shortReader{bytes.Repeat([]byte("line\n"), 1<<20), rand.New(rand.NewPCG(1, 1)), 1 << 20, io.EOF})
		for range read {
			if line, err := l.next(); err != nil || string(line) != "line" {
				t.Fatalf("%q, %v", line, err)
			}
		}
		l.close()
		<-l.done
	}
}
