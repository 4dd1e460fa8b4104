package tail

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/hint"
)

// source is an open log file and how far it was read. Only the goroutine of Run uses it.
type source struct {
	f        *os.File
	dev, ino uint64
	pos      int64     // the start of a line; all lines before it were handed over, or are in the next batch
	wrap     *wrapping // what is around its lines; nil: not known yet
	part     []byte    // the beginning of the unfinished line at pos, at most maxLine bytes
	skip     int64     // bytes of that line behind part, which were read and dropped
	ahead    int64     // bytes of records behind pos that are pieces of an unfinished line
	size     int64     // of the file, as of the last batch
	head     []byte    // the first bytes of the file, at most headMax, as of the last read

	since time.Time // what was not read yet was written after this time; zero: not known
	moved time.Time // when the path was seen to name another file; zero for the current file
	grew  time.Time // when it last grew after that
	ended bool      // it was read to its end since then
}

// openRegular opens a regular file, also by a symbolic link. For anything else the error has a hint.
func openRegular(path string) (*os.File, *syscall.Stat_t, error) {
	// Opening a device can have effects, so look before.
	fi, err := os.Stat(path)
	if err == nil {
		err = checkRegular(path, fi)
	}
	if err != nil {
		return nil, nil, permissionHint(path, err)
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, nil, permissionHint(path, err)
	}
	if fi, err = f.Stat(); err == nil {
		err = checkRegular(path, fi)
	}
	if err != nil {
		f.Close()
		return nil, nil, err
	}
	return f, fi.Sys().(*syscall.Stat_t), nil
}

// errKind is wrapped by the error about something that is no regular file.
var errKind = errors.New("not a regular file")

func checkRegular(path string, fi fs.FileInfo) error {
	switch mode := fi.Mode(); {
	case mode.IsRegular():
		return nil
	case mode.IsDir():
		return hint.New("name the file in it, for example "+filepath.Join(path, "mail.log"), "follow %s: is a directory, %w", path, errKind)
	case mode&fs.ModeNamedPipe != 0:
		return hint.New("what was read from a pipe cannot be read again after a crash: let the syslog daemon write a file, or follow the journal",
			"follow %s: is a named pipe, %w", path, errKind)
	default:
		return hint.New("name a log file, or follow the journal", "follow %s: is a device or socket, %w", path, errKind)
	}
}

// permissionHint adds the group that may read the file to an error about permissions.
func permissionHint(path string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return hint.New(fmt.Sprintf("let the agent's user read %s: make it a member of group %s, or run the agent as root", path, cmp.Or(GroupOf(path), "adm")),
		"follow %s: %w", path, err)
}

// GroupOf returns the name or number of the group to which a file belongs; "" if that is root's.
func GroupOf(path string) string {
	fi, err := os.Stat(path)
	if err != nil {
		return ""
	}
	st, ok := fi.Sys().(*syscall.Stat_t)
	if !ok || st.Gid == 0 {
		return ""
	}
	gid := strconv.FormatUint(uint64(st.Gid), 10)
	if g, err := user.LookupGroupId(gid); err == nil {
		return g.Name
	}
	return gid
}

// newSource opens path to be read from its start.
func newSource(path string) (*source, error) {
	f, st, err := openRegular(path)
	if err != nil {
		return nil, err
	}
	s := &source{f: f, dev: uint64(st.Dev), ino: st.Ino}
	if s.head, err = readHead(f); err != nil {
		f.Close()
		return nil, err
	}
	return s, nil
}

func readHead(f *os.File) ([]byte, error) {
	head := make([]byte, headMax)
	n, err := f.ReadAt(head, 0)
	if err != nil && err != io.EOF {
		return nil, err
	}
	return head[:n], nil
}

// readOffset is where the next read starts.
func (s *source) readOffset() int64 { return s.pos + s.ahead + int64(len(s.part)) + s.skip }

func (s *source) position() position {
	return position{Dev: s.dev, Ino: s.ino, Offset: s.pos, N: len(s.head), Head: headHash(s.head)}
}

// is says whether p is a place in the file of s: the inode and the first bytes are the same, and the file is not shorter. The
// device number is not compared, because on btrfs, NFS and overlay it changes with each start of the machine.
func (s *source) is(p position) bool { return s.ino == p.Ino && s.isCopy(p) }

// isCopy says whether s begins like the file of p and is not shorter than p.
func (s *source) isCopy(p position) bool {
	fi, err := s.f.Stat()
	return err == nil && fi.Size() >= p.Offset && len(s.head) >= p.N && headHash(s.head[:p.N]) == p.Head
}

// grown is the result of check. A file can be truncated at any moment, and even filled again beyond the place where it is read.
type grown int

const (
	whole   grown = iota // the bytes follow what was read before
	shrunk               // they do, but the file was truncated since
	another              // they are of new content, and must be dropped
)

// check must be called after n bytes were read at readOffset, and before they are used.
func (s *source) check(n int) (grown, int64, error) {
	fi, err := s.f.Stat()
	if err != nil {
		return whole, 0, err
	}
	if fi.Size() < s.readOffset()+int64(n) {
		return shrunk, fi.Size(), nil
	}
	head, err := readHead(s.f)
	if err != nil {
		return whole, 0, err
	}
	if !bytes.HasPrefix(head, s.head) {
		return another, fi.Size(), nil
	}
	s.head = head
	return whole, fi.Size(), nil
}

// skipNULs drops NULs at the start of a line. They are read from the hole that a writer without O_APPEND leaves when its file is
// truncated. Large holes are not read.
func (s *source) skipNULs(b []byte) []byte {
	if len(s.part) > 0 || s.skip > 0 || s.ahead > 0 || len(b) == 0 || b[0] != 0 {
		return b
	}
	rest := bytes.TrimLeft(b, "\x00")
	s.pos += int64(len(b) - len(rest))
	if len(rest) == 0 && len(b) >= 4096 {
		if data, err := unix.Seek(int(s.f.Fd()), s.pos, unix.SEEK_DATA); err == nil && data > s.pos {
			s.pos = data
		}
	}
	return rest
}

// hold keeps b as the next part of an unfinished line.
func (s *source) hold(b []byte) {
	room := maxLine - len(s.part)
	if len(b) > room {
		s.skip += int64(len(b) - room)
		b = b[:room]
	}
	s.part = append(s.part, b...)
}

// next cuts the first line off b, which was read at readOffset. size is the length of the line in the file with its newline, for
// done. Without a newline ok is false, and b is kept for later.
func (s *source) next(b []byte) (line, rest []byte, size int64, ok bool) {
	i := bytes.IndexByte(b, '\n')
	if i < 0 {
		s.hold(b)
		return nil, nil, 0, false
	}
	if len(s.part) == 0 && i <= maxLine {
		return b[:i], b[i+1:], int64(i) + 1, true
	}
	s.hold(b[:i])
	return s.part, b[i+1:], int64(len(s.part)) + s.skip + 1, true
}

// done moves pos behind a line of size bytes, and says whether the line was cut.
func (s *source) done(size int64) (cut bool) {
	cut = s.skip > 0
	s.pos, s.ahead = s.pos+s.ahead+size, 0
	s.part, s.skip = s.part[:0], 0
	return cut
}

// wrapping returns what is around the lines. The file must have one.
func (s *source) wrapping() wrapping {
	if s.wrap == nil {
		w := wrappingOf(s.head)
		s.wrap = &w
	}
	return *s.wrap
}

// keep moves behind a record of size bytes, but leaves pos, and so the checkpoint, in front of it.
func (s *source) keep(size int64) {
	s.ahead += size
	s.part, s.skip = s.part[:0], 0
}

func (s *source) close() { s.f.Close() }

// toLastLine moves to the end of the last whole line before size.
func (s *source) toLastLine(size int64) error {
	tail := make([]byte, min(size, maxLine))
	n, err := s.f.ReadAt(tail, size-int64(len(tail)))
	if err != nil && err != io.EOF {
		return err
	}
	s.pos = size - int64(len(tail)) + int64(bytes.LastIndexByte(tail[:n], '\n')) + 1
	return nil
}

// back moves to the first line start within the last n bytes.
func (s *source) back(n int64) error {
	fi, err := s.f.Stat()
	if err != nil || fi.Size() <= n {
		return err
	}
	start := fi.Size() - n - 1 // the byte before: a newline there means that a line starts at size-n
	buf := make([]byte, 64<<10)
	for start < fi.Size() {
		k, err := s.f.ReadAt(buf, start)
		if i := strings.IndexByte(string(buf[:k]), '\n'); i >= 0 {
			s.pos = start + int64(i) + 1
			return nil
		}
		if start += int64(k); err != nil {
			break
		}
	}
	s.pos = fi.Size() - n // no newline at all: an endless line
	return nil
}
