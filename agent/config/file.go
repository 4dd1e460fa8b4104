package config

import (
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// writerTimeout is how long a FIFO may be without a writer.
const writerTimeout = time.Second

// readFileOrPipe reads a config file, which may be a pipe, as in `--config <(COMMAND)`.
func readFileOrPipe(path string) ([]byte, error) {
	// Without O_NONBLOCK, opening a FIFO would wait for a writer indefinitely. With it, a FIFO without a writer appears
	// to be empty, and only poll(2) shows the difference.
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	hadWriter := waitReadable(f)
	src, err := io.ReadAll(bounded.NewReader(f, maxFileSize))
	if err == nil && len(src) == 0 && !hadWriter {
		return nil, errors.New("no process has written to this FIFO")
	}
	return src, err
}

// waitReadable reports whether f has data, or reaches its end, within writerTimeout. It retries after a signal.
func waitReadable(f *os.File) bool {
	fds := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLIN}}
	deadline := time.Now().Add(writerTimeout)
	for {
		remaining := max(time.Until(deadline), 0)
		n, err := unix.Poll(fds, int(remaining.Milliseconds()))
		if !errors.Is(err, unix.EINTR) {
			return n > 0
		}
	}
}
