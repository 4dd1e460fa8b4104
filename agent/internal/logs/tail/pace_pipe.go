package tail

import (
	"context"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// pipeCapacity is the default size of a pipe's buffer.
const pipeCapacity = 64 << 10

// pipeFill returns the argument of pacer.recordRead after n bytes were read from a pipe. A pipe can be full at half its
// capacity, because the kernel does not split a short write across pages.
func pipeFill(n int) float64 { return float64(n) / (pipeCapacity / 2) }

// A pacedPipe is the read end of a pipe that is read at the times that a pacer allows.
type pacedPipe struct {
	watch *fdWatch
	pace  *pacer
	wait  func() bool // reports whether there is something to read, or else the pipe's context is done
}

// newPacedPipe returns both ends of a new pipe. Reads return EOF once ctx is done.
func newPacedPipe(ctx context.Context) (*pacedPipe, *os.File, error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, nil, err
	}
	writeEnd := os.NewFile(uintptr(fds[1]), "pipe")
	watch, err := watchFD(ctx, fds[0])
	if err != nil {
		unix.Close(fds[0])
		writeEnd.Close()
		return nil, nil, err
	}
	pace := newPacer(watch)
	return &pacedPipe{watch, pace, func() bool { return pace.wait(ctx, time.Time{}) }}, writeEnd, nil
}

func (p *pacedPipe) Read(b []byte) (int, error) {
	for p.wait() {
		n, err := unix.Read(p.watch.fd, b)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return 0, err
		}
		if n == 0 {
			break
		}
		p.pace.recordRead(max(pipeFill(n), float64(n)/float64(len(b))))
		return n, nil
	}
	return 0, io.EOF
}

func (p *pacedPipe) close() {
	p.watch.close()
	unix.Close(p.watch.fd)
}
