package commands

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// openList opens the named list or export, or standard input if path is "-".
//
// Input is limited to bounded.MaxInput. Parsing is much slower than reading, so the parser would take long to reach
// that limit. To report oversized input sooner, openList checks the size of a regular file, and reads a pipe ahead of
// the parser.
func openList(path string) (io.ReadCloser, error) {
	file := os.Stdin
	in := io.NopCloser(os.Stdin) // Standard input stays open.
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

	// ctx is canceled by a failed read or by Close, with the error as its cause.
	ctx    context.Context
	cancel context.CancelCauseFunc
}

// startReadAhead starts a goroutine that reads up to limit bytes from in. The caller must close the result.
func startReadAhead(in io.ReadCloser, limit int64) *readAhead {
	// The channel has room for the whole input if it arrives in chunks of chunkSize, the usual output buffer of a
	// program. With shorter reads, the channel fills up earlier and the goroutine waits for the parser.
	const chunkSize = 4 << 10
	ctx, cancel := context.WithCancelCause(context.Background())
	r := &readAhead{
		in:     in,
		chunks: make(chan []byte, limit/chunkSize+2),
		cancel: cancel,
		ctx:    ctx,
	}
	go r.fill(bounded.NewReader(in, limit))
	return r
}

// fill sends the input to r.chunks until it ends or r.ctx is canceled.
func (r *readAhead) fill(in io.Reader) {
	defer close(r.chunks)

	// Successive reads share one buffer, so that a short read wastes no memory.
	const bufferSize = 64 << 10
	var free []byte // the unused end of the current buffer
	for r.ctx.Err() == nil {
		if len(free) == 0 {
			free = make([]byte, bufferSize)
		}

		n, err := in.Read(free)
		select {
		case r.chunks <- free[:n]:
		case <-r.ctx.Done():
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
	isOpen := true
	for isOpen && len(r.current) == 0 {
		r.current, isOpen = <-r.chunks
	}

	if err := context.Cause(r.ctx); err != nil {
		return 0, err
	}
	if !isOpen {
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
