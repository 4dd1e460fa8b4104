package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/mxshield/mxshield/agent/bounded"
)

// openList opens the named list or export, or standard input if path is "-".
//
// Parsing is much slower than reading, so the size limit is checked ahead of the parser: by the size of a regular file,
// and by reading ahead in other input.
func openList(path string) (io.ReadCloser, error) {
	file := os.Stdin
	in := io.NopCloser(os.Stdin)
	if path != "-" {
		var err error
		file, err = os.Open(path)
		if err != nil {
			return nil, err
		}
		in = file
	}

	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return startReadAhead(in, bounded.MaxInput), nil
	}
	if info.Size() > bounded.MaxInput {
		in.Close()
		return nil, fmt.Errorf("cannot read %s: the file is %w of %d MB",
			path, bounded.ErrTooLarge, bounded.MaxInput>>20)
	}
	return in, nil
}

// A readAhead buffers its input as fast as it arrives. If the input fails or exceeds its limit, Read returns the error
// without first returning the buffered data.
type readAhead struct {
	in      io.Closer
	chunks  chan []byte // closed when the goroutine has stopped reading
	current []byte      // unread part of the last chunk received
	cancel  context.CancelCauseFunc
	err     func() error // returns the first error that was passed to cancel
}

func startReadAhead(in io.ReadCloser, limit int64) *readAhead {
	const chunkSize = 4 << 10 // the usual output buffer of a program; with shorter reads, less is read ahead
	ctx, cancel := context.WithCancelCause(context.Background())
	r := &readAhead{
		in:     in,
		chunks: make(chan []byte, limit/chunkSize+2),
		cancel: cancel,
		err:    func() error { return context.Cause(ctx) },
	}
	go r.fill(ctx, bounded.NewReader(in, limit))
	return r
}

func (r *readAhead) fill(ctx context.Context, in io.Reader) {
	defer close(r.chunks)

	var free []byte
	for ctx.Err() == nil {
		if len(free) == 0 {
			free = make([]byte, 64<<10)
		}

		n, err := in.Read(free)
		select {
		case r.chunks <- free[:n]:
		case <-ctx.Done():
		}
		free = free[n:]

		if errors.Is(err, io.EOF) {
			return
		}
		if err != nil {
			r.cancel(err)
		}
	}
}

func (r *readAhead) Read(p []byte) (int, error) {
	more := true
	for more && len(r.current) == 0 {
		r.current, more = <-r.chunks
	}

	if err := r.err(); err != nil {
		return 0, err
	}
	if !more {
		return 0, io.EOF
	}

	n := copy(p, r.current)
	r.current = r.current[n:]
	return n, nil
}

// Close does not wait for the goroutine, because a read from standard input cannot be interrupted.
func (r *readAhead) Close() error {
	r.cancel(os.ErrClosed)
	return r.in.Close()
}
