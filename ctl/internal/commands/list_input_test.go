package commands

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/mxshield/mxshield/agent/lib/bounded"
)

func TestOpenListRejectsLargeFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "list")
	for size, want := range map[int64]error{bounded.MaxInput: nil, bounded.MaxInput + 1: bounded.ErrTooLarge} {
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(path, size); err != nil { // extends the file without writing to it
			t.Fatal(err)
		}

		f, err := openList(path)
		if !errors.Is(err, want) {
			t.Errorf("opening a file of %d bytes returned %v, want %v", size, err, want)
		}
		if err == nil {
			f.Close()
		}
	}
}

// The input is read ahead in the background. If that has already failed, the first Read must return the error.
func TestReadAheadReportsErrorsBeforeData(t *testing.T) {
	text := strings.Repeat("192.0.2.7\n", 20_000)
	for _, tt := range []struct {
		name string
		in   io.Reader
		want string
		err  error
	}{
		{"empty", strings.NewReader(""), "", nil},
		{"at the limit", iotest.DataErrReader(strings.NewReader(text)), text, nil},
		{"short reads", iotest.OneByteReader(strings.NewReader(text[:500])), text[:500], nil},
		{"beyond the limit", strings.NewReader(text + "\n"), "", bounded.ErrTooLarge},
		{"failed read", iotest.TimeoutReader(strings.NewReader(text)), "", iotest.ErrTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			limit := int64(len(text))
			r := startReadAhead(io.NopCloser(tt.in), limit)
			defer r.Close()
			synctest.Wait()

			got, err := io.ReadAll(r)

			if !errors.Is(err, tt.err) {
				t.Errorf("%s: got error %v, want %v", tt.name, err, tt.err)
			}
			if string(got) != tt.want {
				t.Errorf("%s: read %d bytes, want the first %d bytes of the input", tt.name, len(got), len(tt.want))
			}
		})
	}
}

// synctest.Test fails if the goroutine stays blocked on the full buffer.
func TestReadAheadStopsOnClose(t *testing.T) {
	synctest.Test(t, func(*testing.T) {
		in := iotest.OneByteReader(strings.NewReader("192.0.2.7\n"))
		r := startReadAhead(io.NopCloser(in), 100)
		synctest.Wait()
		r.Close()
	})
}
