package pace

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// PipeCapacity is the default size of a pipe's buffer.
const PipeCapacity = 64 << 10

// PipeFill returns the argument of Pacer.RecordRead after n bytes were read from a pipe. A pipe can be full at half its
// capacity, because the kernel does not split a short write across pages.
func PipeFill(n int) float64 { return float64(n) / (PipeCapacity / 2) }

// A Pipe is the read end of a pipe that is read at the times that a pacer allows.
type Pipe struct {
	watch *FDWatch
	pace  *Pacer
	wait  func() bool // blocks until the pipe may be read; returns false when the pipe's context is done
}

// NewPipe returns both ends of a new pipe. Reads return EOF once ctx is done.
func NewPipe(ctx context.Context) (*Pipe, *os.File, error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, err
	}
	writeEnd := os.NewFile(uintptr(fds[1]), "pipe")

	watch, err := WatchFD(ctx, fds[0])
	if err != nil {
		unix.Close(fds[0])
		writeEnd.Close()
		return nil, nil, err
	}

	readPacer := New(watch)
	wait := func() bool { return readPacer.Wait(ctx, time.Time{}) }
	return &Pipe{watch: watch, pace: readPacer, wait: wait}, writeEnd, nil
}

// Read waits until the pipe may be read, and then reads it once.
func (p *Pipe) Read(b []byte) (int, error) {
	for p.wait() {
		n, err := unix.Read(p.watch.fd, b)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return 0, err
		}
		if n == 0 {
			break // the write end has been closed
		}

		bufferFill := float64(n) / float64(len(b))
		p.pace.RecordRead(max(PipeFill(n), bufferFill))
		return n, nil
	}
	return 0, io.EOF
}

// Close closes the read end.
func (p *Pipe) Close() {
	p.watch.Close()
	unix.Close(p.watch.fd)
}
