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
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/parse/record"
)

// openFile is an open log file and its read position. It is used only by the goroutine that executes Run.
type openFile struct {
	file         *os.File
	dev, ino     uint64
	pos          int64          // offset of a line start; all earlier lines are delivered or in the pending batch
	format       *record.Format // nil until detected
	partialLine  []byte         // start of the incomplete line at pos, at most stream.MaxLine bytes
	skippedBytes int64          // number of bytes dropped from the incomplete line because it exceeds stream.MaxLine
	pendingBytes int64          // bytes after pos that hold fragments of an incomplete container line
	size         int64          // file size at the time of the last batch
	head         []byte         // first bytes of the file, at most stream.MaxHeadSize, as of the last read

	fingerprint       fingerprint  // describes the lines that have been read
	predecessor       *predecessor // the file that this one replaced, until the lines that they share have been skipped
	replaced          bool         // a copy of this file has taken its place
	startsWithCRLines bool         // the first line that was read consists of lines that end in CR

	unreadSince time.Time // all unread data was written after this time; zero if unknown
	rotatedAt   time.Time // time at which the rotation was noticed; zero for the current file
	lastGrowth  time.Time // time at which the file last grew after its rotation
	drained     bool      // the file has been read to the end since its rotation
}

// OpenRegular opens a regular file, following symbolic links. For other file types it returns an error with a hint.
func OpenRegular(path string) (*os.File, *syscall.Stat_t, error) {
	// Opening a device can have side effects, so check the file type first.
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

// errNotRegular is wrapped by errors about a path that is not a regular file.
var errNotRegular = errors.New("not a regular file")

func checkRegular(path string, fi fs.FileInfo) error {
	switch mode := fi.Mode(); {
	case mode.IsRegular():
		return nil
	case mode.IsDir():
		return hint.New("specify a file in the directory, such as "+filepath.Join(path, "mail.log"), "cannot follow %s: is a directory, %w", path, errNotRegular)
	case mode&fs.ModeNamedPipe != 0:
		return hint.New("configure the syslog daemon to write a file, or use the journal; lines from a pipe cannot be reread after a crash",
			"cannot follow %s: is a named pipe, %w", path, errNotRegular)
	default:
		return hint.New("specify a log file, or use the journal", "cannot follow %s: is a device or socket, %w", path, errNotRegular)
	}
}

// permissionHint adds a hint to a permission error. The hint names the group that can read the file.
func permissionHint(path string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	return hint.New(fmt.Sprintf("to make %s readable, add the agent's user to group %s, or run the agent as root", path, cmp.Or(FileGroup(path), "adm")),
		"cannot follow %s: %w", path, err)
}

// FileGroup returns the name or ID of the group that owns a file, or "" if that is the root group.
func FileGroup(path string) string {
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

// newOpenFile opens path for reading from the start.
func newOpenFile(path string) (*openFile, error) {
	f, st, err := OpenRegular(path)
	if err != nil {
		return nil, err
	}
	s := &openFile{file: f, dev: uint64(st.Dev), ino: st.Ino}
	if s.head, err = ReadHead(f); err != nil {
		f.Close()
		return nil, err
	}
	return s, nil
}

// ReadHead returns the first bytes of a file, which identify it and show its format.
func ReadHead(f *os.File) ([]byte, error) {
	head := make([]byte, stream.MaxHeadSize)
	n, err := f.ReadAt(head, 0)
	if err != nil && err != io.EOF {
		return nil, err
	}
	return head[:n], nil
}

// readOffset returns the offset at which the next read starts.
func (s *openFile) readOffset() int64 {
	return s.pos + s.pendingBytes + int64(len(s.partialLine)) + s.skippedBytes
}

func (s *openFile) position() stream.Position {
	return stream.Position{
		Dev:         s.dev,
		Ino:         s.ino,
		Offset:      s.pos,
		N:           len(s.head),
		Head:        stream.HeadHash(s.head),
		Fingerprint: s.fingerprint.encode(),
	}
}

// hasPosition reports whether the saved read position p belongs to this file: the inode and the content match. The
// device number is not compared, because on btrfs, NFS and overlayfs it changes with every boot.
func (s *openFile) hasPosition(p stream.Position) bool { return s.ino == p.Ino && s.matchesContent(p) }

// matchesContent reports whether the file starts with the same bytes as the file of the saved read position p, and has
// the same line before that position.
func (s *openFile) matchesContent(p stream.Position) bool {
	if !s.matchesHead(p) {
		return false
	}
	fi, err := s.file.Stat()
	return err == nil && fi.Size() >= p.Offset && decodeFingerprint(p.Fingerprint).endsIn(s.file)
}

// matchesHead reports whether the file's first bytes match the hash in the saved read position p.
func (s *openFile) matchesHead(p stream.Position) bool {
	return len(s.head) >= p.N && stream.HeadHash(s.head[:p.N]) == p.Head
}

// readValidity describes whether bytes just read from a log can be used. A file can be truncated at any moment, and can
// even grow past the read position again.
type readValidity int

const (
	readValid         readValidity = iota // the bytes continue the previously read data
	readThenTruncated                     // the bytes are valid, but the file has since been truncated
	readReplaced                          // the bytes belong to new content and must be dropped
)

// validateRead checks whether the file was truncated or edited, and returns its size. It must be called after n bytes
// were read at readOffset and before they are used.
func (s *openFile) validateRead(n int) (readValidity, int64, error) {
	fi, err := s.file.Stat()
	if err != nil {
		return readValid, 0, err
	}
	if fi.Size() < s.readOffset()+int64(n) {
		return readThenTruncated, fi.Size(), nil
	}
	head, err := ReadHead(s.file)
	if err != nil {
		return readValid, 0, err
	}
	if !bytes.HasPrefix(head, s.head) || n > 0 && !s.fingerprint.endsIn(s.file) {
		return readReplaced, fi.Size(), nil
	}
	s.head = head
	return readValid, fi.Size(), nil
}

// skipNULs drops NUL bytes at the start of a line. They come from the hole that a writer without O_APPEND leaves after
// its file is truncated. Large holes are skipped without being read.
func (s *openFile) skipNULs(b []byte) []byte {
	if len(s.partialLine) > 0 || s.skippedBytes > 0 || s.pendingBytes > 0 || len(b) == 0 || b[0] != 0 {
		return b
	}
	rest := bytes.TrimLeft(b, "\x00")
	s.pos += int64(len(b) - len(rest))
	if len(rest) == 0 && len(b) >= 4096 {
		if data, err := unix.Seek(int(s.file.Fd()), s.pos, unix.SEEK_DATA); err == nil && data > s.pos {
			s.pos = data
		}
	}
	return rest
}

// appendPartial appends b to the incomplete line.
func (s *openFile) appendPartial(b []byte) {
	free := stream.MaxLine - len(s.partialLine)
	if len(b) > free {
		s.skippedBytes += int64(len(b) - free)
		b = b[:free]
	}
	s.partialLine = append(s.partialLine, b...)
}

// nextLine splits the first line off b, which was read at readOffset. size is the line's length in the file, including
// the newline, and is to be passed to advance. If b has no newline, ok is false and b is buffered.
func (s *openFile) nextLine(b []byte) (line, rest []byte, size int64, ok bool) {
	i := bytes.IndexByte(b, '\n')
	if i < 0 {
		s.appendPartial(b)
		return nil, nil, 0, false
	}
	line = b[:i]
	size = int64(i) + 1
	if len(s.partialLine) > 0 || i > stream.MaxLine {
		s.appendPartial(line)
		line = s.partialLine
		size = int64(len(s.partialLine)) + s.skippedBytes + 1
	}
	if s.pos == 0 {
		s.startsWithCRLines = hasInnerCR(line)
	}
	return line, b[i+1:], size, true
}

// hasCRLineEnds reports whether lines end in CR alone, either at the start of the file or after its last LF. A CR
// elsewhere may come from a client, which is also why it is not accepted as a line end: the client could forge lines.
func (s *openFile) hasCRLineEnds() bool { return s.startsWithCRLines || hasInnerCR(s.partialLine) }

// hasInnerCR reports whether line contains a CR that is followed by more text.
func hasInnerCR(line []byte) bool { return bytes.IndexByte(bytes.TrimRight(line, "\r"), '\r') >= 0 }

// advance moves pos past a line of size bytes and reports whether the line was truncated.
func (s *openFile) advance(size int64) (cut bool) {
	cut = s.skippedBytes > 0
	s.pos = s.pos + s.pendingBytes + size
	s.pendingBytes = 0
	s.partialLine = s.partialLine[:0]
	s.skippedBytes = 0
	return cut
}

// recordFormat returns the format of the file, which must contain at least one line.
func (s *openFile) recordFormat() record.Format {
	if s.format == nil {
		s.format = new(record.Detect(s.head))
	}
	return *s.format
}

// advancePending moves the read offset past a container log record while a line is still incomplete. It leaves pos
// unchanged, so that the checkpoint stays before the record and a restart rereads it.
func (s *openFile) advancePending(size int64) {
	s.pendingBytes += size
	s.partialLine = s.partialLine[:0]
	s.skippedBytes = 0
}

func (s *openFile) close() { s.file.Close() }

// seekToLastLineEnd moves to the end of the last complete line before offset size.
func (s *openFile) seekToLastLineEnd(size int64) error {
	tail := make([]byte, min(size, stream.MaxLine))
	n, err := s.file.ReadAt(tail, size-int64(len(tail)))
	if err != nil && err != io.EOF {
		return err
	}
	s.pos = size - int64(len(tail)) + int64(bytes.LastIndexByte(tail[:n], '\n')) + 1
	return nil
}

// seekToLastBytes moves to the first line that starts within the last n bytes.
func (s *openFile) seekToLastBytes(n int64) error {
	fi, err := s.file.Stat()
	if err != nil || fi.Size() <= n {
		return err
	}
	start := fi.Size() - n - 1 // start one byte early: a newline there means that a line starts at size-n
	buf := make([]byte, 64<<10)
	for start < fi.Size() {
		k, err := s.file.ReadAt(buf, start)
		if i := strings.IndexByte(string(buf[:k]), '\n'); i >= 0 {
			s.pos = start + int64(i) + 1
			return nil
		}
		start += int64(k)
		if err != nil {
			break
		}
	}
	s.pos = fi.Size() - n // the last n bytes contain no newline
	return nil
}
