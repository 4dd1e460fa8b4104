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
	data    []byte
	rnd     *rand.Rand
	maxRead int
	err     error
}

func (r *shortReader) Read(p []byte) (int, error) {
	size := min(len(p), r.rnd.IntN(r.maxRead)+1)
	n := copy(p[:size], r.data)
	r.data = r.data[n:]
	if len(r.data) == 0 && (n == 0 || r.rnd.IntN(2) == 0) {
		return n, r.err
	}
	return n, nil
}

// randomLines returns short and overlong lines with various line ends.
func randomLines(rnd *rand.Rand) (text []byte) {
	limits := []int{
		0, 1, 100, maxLineLength, maxLineLength + 1,
		lineBufferSize - 1, lineBufferSize, lineBufferSize + 1, 2*lineBufferSize + 7,
	}
	lineEnds := []string{"\n", "\r\n", "\r\r\n"}

	for range rnd.IntN(40) {
		n := rnd.IntN(200)
		if rnd.IntN(8) == 0 {
			n = max(0, limits[rnd.IntN(len(limits))]+rnd.IntN(3)-1)
		}
		text = append(text, bytes.Repeat([]byte{byte('a' + rnd.IntN(26))}, n)...)
		text = append(text, lineEnds[rnd.IntN(3)]...)
	}
	if rnd.IntN(2) == 0 {
		text = append(text, "a last line\r"...)
	}
	return text
}

// TestLineReaderHandlesAnyReadSize checks that the lines do not depend on the size of the reads, for short and overlong
// lines.
func TestLineReaderHandlesAnyReadSize(t *testing.T) {
	broken := errors.New("broken")
	for seed := range uint64(60) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		text := randomLines(rnd)

		var want [][]byte
		for line := range bytes.Lines(text) {
			line = bytes.TrimSuffix(line, []byte("\n"))
			line = bytes.TrimSuffix(line, []byte("\r"))
			want = append(want, line[:min(len(line), maxLineLength)])
		}
		end := []error{io.EOF, broken}[seed%2]
		if end == broken {
			want = want[:bytes.Count(text, []byte("\n"))] // an incomplete last line is discarded
		}

		maxRead := []int{1, 100, 1 << 20}[rnd.IntN(3)] * (1 + len(text)/2000)
		lines := newLineReader(&shortReader{text, rnd, maxRead, end})
		for i, wantLine := range want {
			if line, err := lines.next(); err != nil || !bytes.Equal(line, wantLine) {
				t.Fatalf("seed %d, line %d: got %.20q (%d bytes), %v; want %.20q (%d bytes)",
					seed, i, line, len(line), err, wantLine, len(wantLine))
			}
		}
		for range 2 { // the error is repeated
			if line, err := lines.next(); line != nil || err != end {
				t.Fatalf("seed %d: got %.20q, %v after the last line; want %v", seed, line, err, end)
			}
		}
		<-lines.done
	}
}

func TestLineReaderCloseStopsGoroutine(t *testing.T) {
	for read := range 3 {
		text := bytes.Repeat([]byte("line\n"), 1<<20)
		lines := newLineReader(&shortReader{text, rand.New(rand.NewPCG(1, 1)), 1 << 20, io.EOF})
		for range read {
			if line, err := lines.next(); err != nil || string(line) != "line" {
				t.Fatalf("next() = %q, %v; want \"line\"", line, err)
			}
		}

		lines.close()
		<-lines.done
	}
}
