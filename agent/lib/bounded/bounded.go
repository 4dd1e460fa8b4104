// Package bounded reads files and streams up to a size limit. Unlike with io.LimitReader, more input is an error.
package bounded

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"
)

// MaxInput is the size limit of a list, an export or a message that is passed to a command.
const MaxInput = 256 << 20

var (
	// ErrTooLarge indicates that the input exceeds its size limit.
	ErrTooLarge = errors.New("larger than the limit")
	// ErrNotRegular indicates that a path names a FIFO, a device, a socket or a directory.
	ErrNotRegular = errors.New("not a regular file")
)

// tooLarge returns an error that wraps ErrTooLarge, such as "the file is larger than the limit of 256 MB".
func tooLarge(subject string, limit int64) error {
	size := fmt.Sprintf("%d bytes", limit)
	switch {
	case limit%(1<<20) == 0:
		size = fmt.Sprintf("%d MB", limit>>20)
	case limit%(1<<10) == 0:
		size = fmt.Sprintf("%d kB", limit>>10)
	}
	return fmt.Errorf("%s is %w of %s", subject, ErrTooLarge, size)
}

// NewReader returns a reader that fails with ErrTooLarge if r has more than limit bytes.
func NewReader(r io.Reader, limit int64) io.Reader { return &reader{in: r, limit: limit} }

type reader struct {
	in    io.Reader
	limit int64
	count int64 // bytes read from in, which is at most limit+1
}

func (r *reader) Read(p []byte) (int, error) {
	if r.count > r.limit {
		return 0, tooLarge("the input", r.limit)
	}

	// One byte beyond the limit shows whether the input ends there. It is not passed on to the caller.
	size := min(int64(len(p)), r.limit-r.count+1)
	n, err := r.in.Read(p[:size])
	r.count += int64(n)
	if r.count > r.limit {
		return n - 1, tooLarge("the input", r.limit)
	}
	return n, err
}

// ReadFile returns the contents of a regular file of at most limit bytes. It also accepts /dev/null, because a link to
// it is the usual way to mask a configuration file. All errors have the type *fs.PathError.
func ReadFile(path string, limit int64) ([]byte, error) {
	fail := func(err error) ([]byte, error) { return nil, &fs.PathError{Op: "read", Path: path, Err: err} }

	// Without O_NONBLOCK, opening a FIFO would wait for a writer.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() && !isNullDevice(info) {
		return fail(ErrNotRegular)
	}
	if info.Size() > limit {
		return fail(tooLarge("the file", limit))
	}

	// The size is checked again after reading, because the file may be growing.
	var text bytes.Buffer
	text.Grow(int(info.Size()) + bytes.MinRead)
	size, err := text.ReadFrom(io.LimitReader(f, limit+1))
	if size > limit {
		return fail(tooLarge("the file", limit))
	}
	return text.Bytes(), err
}

func isNullDevice(info fs.FileInfo) bool {
	null, err := os.Stat(os.DevNull)
	return err == nil && os.SameFile(info, null)
}
