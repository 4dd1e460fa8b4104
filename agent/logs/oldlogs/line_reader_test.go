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
		length := rnd.IntN(200)
		if rnd.IntN(8) == 0 { // sometimes the length is within one byte of a limit
			limit := limits[rnd.IntN(len(limits))]
			length = max(0, limit-1+rnd.IntN(3))
		}
		letter := byte('a' + rnd.IntN(26))
		text = append(text, bytes.Repeat([]byte{letter}, length)...)
		text = append(text, lineEnds[rnd.IntN(len(lineEnds))]...)
	}
	if rnd.IntN(2) == 0 {
		text = append(text, "a last line\r"...)
	}
	return text
}

// splitLines is a simple implementation of what a lineReader does.
func splitLines(text []byte) (lines [][]byte) {
	for line := range bytes.Lines(text) {
		line = bytes.TrimSuffix(line, []byte("\n"))
		line = bytes.TrimSuffix(line, []byte("\r"))
		lines = append(lines, line[:min(len(line), maxLineLength)])
	}
	return lines
}

// TestLineReaderHandlesAnyReadSize checks that the lines do not depend on the size of the reads, for short and overlong
// lines.
func TestLineReaderHandlesAnyReadSize(t *testing.T) {
	broken := errors.New("broken")
	for seed := range uint64(60) {
		rnd := rand.New(rand.NewPCG(seed, 1))
		text := randomLines(rnd)

		// Every other input ends with an error, which discards an incomplete last line.
		want := splitLines(text)
		end := io.EOF
		if seed%2 == 1 {
			end = broken
			want = want[:bytes.Count(text, []byte("\n"))]
		}

		readSizes := []int{1, 100, 1 << 20}
		maxRead := readSizes[rnd.IntN(len(readSizes))]
		maxRead *= 1 + len(text)/2000 // a long text gets longer reads, to keep the test fast
		lines := newLineReader(&shortReader{data: text, rnd: rnd, maxRead: maxRead, err: end})

		for i, wantLine := range want {
			line, err := lines.next()
			if err != nil || !bytes.Equal(line, wantLine) {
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
	for linesBeforeClose := range 3 {
		text := bytes.Repeat([]byte("line\n"), 1<<20)
		rnd := rand.New(rand.NewPCG(1, 1))
		lines := newLineReader(&shortReader{data: text, rnd: rnd, maxRead: 1 << 20, err: io.EOF})
		for range linesBeforeClose {
			if line, err := lines.next(); err != nil || string(line) != "line" {
				t.Fatalf("next() = %q, %v; want \"line\"", line, err)
			}
		}

		lines.close()
		<-lines.done // blocks if the goroutine is still running
	}
}
