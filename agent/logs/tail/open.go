package tail

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/parse/record"
)

// An openFile is an open log file and its read position. It is used only by the goroutine that executes Run.
//
// A restart must resume at the start of a line, so the position that is saved lags behind the bytes that have been
// read. The gap has up to three parts:
//
//	| complete lines | pendingBytes | partialLine | skippedBytes | unread
//	                 ^ pos                                       ^ readOffset
//
// pendingBytes occur only in the log of a container, whose runtime splits a long line into several records.
type openFile struct {
	fileID
	file         *os.File
	text         io.ReaderAt    // the file itself, or its decompressor; all offsets refer to this
	pos          int64          // offset of a line start; all earlier lines are delivered or in the pending batch
	format       *record.Format // nil until detected
	partialLine  []byte         // start of the incomplete line at pos, at most stream.MaxLine bytes
	skippedBytes int64          // number of bytes dropped from the incomplete line because it exceeds stream.MaxLine
	pendingBytes int64          // bytes after pos that hold fragments of an incomplete container line
	size         int64          // file size at the time of the last batch
	head         []byte         // first bytes of the file, at most stream.MaxHeadSize, as of the last read

	fingerprint       fingerprint  // describes the lines that have been read, in case the file is edited
	predecessor       *predecessor // the file that this one replaced, until the lines that they share have been skipped
	replaced          bool         // a copy of this file has taken its place
	isShortCopy       bool         // the file ends before pos; see findRest
	startsWithCRLines bool         // the first line that was read consists of lines that end in CR

	unreadSince time.Time // all unread data was written after this time; zero if unknown
	rotatedAt   time.Time // time at which the rotation was noticed; zero for the current file
	lastGrowth  time.Time // time at which the file last grew after its rotation
	drained     bool      // the file has been read to the end since its rotation
}

// OpenRegular opens a regular file, following symbolic links. For other file types it returns an error with a hint.
func OpenRegular(path string) (*os.File, fs.FileInfo, error) {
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
	fi, err = f.Stat()
	if err == nil {
		err = checkRegular(path, fi)
	}
	if err != nil {
		f.Close()
		return nil, nil, err
	}
	return f, fi, nil
}

// sysStat returns the fields of a file's status that are specific to Linux.
func sysStat(fi fs.FileInfo) *syscall.Stat_t { return fi.Sys().(*syscall.Stat_t) }

// A fileID identifies a file while it exists. The inode alone does not, because olddir may be on another file system.
type fileID struct{ dev, ino uint64 }

func idOf(fi fs.FileInfo) fileID { return fileID{uint64(sysStat(fi).Dev), sysStat(fi).Ino} }

// ctime returns when a file was last written or renamed.
func ctime(fi fs.FileInfo) time.Time { return time.Unix(sysStat(fi).Ctim.Unix()) }

// errNotRegular is wrapped by errors about a path that is not a regular file.
var errNotRegular = errors.New("not a regular file")

// checkRegular returns an error with a hint unless fi describes a regular file.
func checkRegular(path string, fi fs.FileInfo) error {
	switch mode := fi.Mode(); {
	case mode.IsRegular():
		return nil
	case mode.IsDir():
		return hint.New("specify a file in the directory, such as "+filepath.Join(path, "mail.log"),
			"cannot follow %s: is a directory, %w", path, errNotRegular)
	case mode&fs.ModeNamedPipe != 0:
		return hint.New("configure the syslog daemon to write a file, or use the journal; "+
			"lines from a pipe cannot be reread after a crash",
			"cannot follow %s: is a named pipe, %w", path, errNotRegular)
	default:
		return hint.New("specify a log file, or use the journal",
			"cannot follow %s: is a device or socket, %w", path, errNotRegular)
	}
}

// permissionHint adds a hint to a permission error. The hint names the group that can read the file.
func permissionHint(path string, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}

	group := cmp.Or(FileGroup(path), "adm")
	remedy := fmt.Sprintf("to make %s readable, add the agent's user to group %s, or run the agent as root",
		path, group)
	return hint.New(remedy, "cannot follow %s: %w", path, err)
}

// FileGroup returns the name or ID of the group that owns a file, or "" if that is the root group.
func FileGroup(path string) string {
	fi, err := os.Stat(path)
	if err != nil || sysStat(fi).Gid == 0 {
		return ""
	}

	gid := strconv.FormatUint(uint64(sysStat(fi).Gid), 10)
	if g, err := user.LookupGroupId(gid); err == nil {
		return g.Name
	}
	return gid
}

// newOpenFile opens path for reading from the start.
func newOpenFile(path string) (*openFile, error) {
	file, fi, err := OpenRegular(path)
	if err != nil {
		return nil, err
	}

	head, err := ReadHead(file)
	if err != nil {
		file.Close()
		return nil, err
	}
	return &openFile{fileID: idOf(fi), file: file, text: file, head: head}, nil
}

// ReadHead returns the first bytes of a file, which identify it and show its format.
func ReadHead(f io.ReaderAt) ([]byte, error) {
	head := make([]byte, stream.MaxHeadSize)
	n, err := f.ReadAt(head, 0)
	if err != nil && err != io.EOF {
		return nil, err
	}
	return head[:n], nil
}

// readOffset returns the offset at which the next read starts.
func (f *openFile) readOffset() int64 { return f.pos + f.pendingBytes + f.partialSize() }

// partialSize returns the size in the file of the incomplete line, as far as it has been read.
func (f *openFile) partialSize() int64 { return int64(len(f.partialLine)) + f.skippedBytes }

// position returns the read position in the form in which a checkpoint saves it.
func (f *openFile) position() stream.Position {
	return stream.Position{
		Dev:         f.dev,
		Ino:         f.ino,
		Offset:      f.pos,
		N:           len(f.head),
		Head:        stream.HeadHash(f.head),
		Fingerprint: f.fingerprint.encode(),
	}
}

// hasPosition reports whether the saved read position p belongs to this file: the inode and the content match. The
// device number is not compared, because on btrfs, NFS and overlayfs it changes with every boot.
func (f *openFile) hasPosition(p stream.Position) bool { return f.ino == p.Ino && f.matchesContent(p) }

// matchesContent reports whether the file starts with the same bytes as the file of the saved read position p, and has
// the same line before that position.
func (f *openFile) matchesContent(p stream.Position) bool {
	return headMatches(f.head, p) && decodeFingerprint(p.Fingerprint).endsIn(f.text) && f.reaches(p.Offset)
}

// reaches reports whether the text is at least size bytes long. It returns true after a read error, which the next read
// reports.
func (f *openFile) reaches(size int64) bool {
	if size == 0 {
		return true
	}
	_, err := f.text.ReadAt(make([]byte, 1), size-1)
	return err != io.EOF
}

// textSize returns the size of the text. For a compressed file, it is a lower bound until the end has been read.
func (f *openFile) textSize(fi fs.FileInfo) int64 {
	if d, ok := f.text.(*decompressor); ok {
		return d.minSize(fi.Size())
	}
	return fi.Size()
}

// changedAt returns when the file was last written or renamed, but no time in the future.
func (f *openFile) changedAt() time.Time {
	fi, err := f.file.Stat()
	if err != nil {
		return time.Now()
	}
	return earlier(ctime(fi), time.Now())
}

// headMatches reports whether the first bytes of a file match the hash in the saved read position p.
func headMatches(head []byte, p stream.Position) bool {
	return len(head) >= p.N && stream.HeadHash(head[:p.N]) == p.Head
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
// were read at readOffset and before they are used. If they are valid, it updates f.head, which grows with a new file.
func (f *openFile) validateRead(n int) (readValidity, int64, error) {
	if f.isShortCopy && n == 0 {
		return readValid, f.pos, nil
	}
	if d, ok := f.text.(*decompressor); ok { // a compressed file can only grow, and its text's size is unknown
		f.head = d.head()
		return readValid, math.MaxInt64, nil
	}

	fi, err := f.file.Stat()
	if err != nil {
		return readValid, 0, err
	}
	if fi.Size() < f.readOffset()+int64(n) {
		return readThenTruncated, fi.Size(), nil
	}

	// The file is long enough. It has been overwritten if its start or the last line read has changed.
	head, err := ReadHead(f.file)
	if err != nil {
		return readValid, 0, err
	}
	if !bytes.HasPrefix(head, f.head) {
		return readReplaced, fi.Size(), nil
	}
	if n > 0 && !f.fingerprint.endsIn(f.file) {
		return readReplaced, fi.Size(), nil
	}

	f.head = head
	return readValid, fi.Size(), nil
}

// minHoleSize is the number of consecutive NUL bytes after which skipNULs assumes a hole. It is one file system block.
const minHoleSize = 4096

// skipNULs returns b without the NUL bytes at the start of a line, and moves pos past them. They come from the hole
// that a writer without O_APPEND leaves after its file is truncated. Large holes are skipped without being read.
func (f *openFile) skipNULs(b []byte) []byte {
	isWithinLine := f.readOffset() > f.pos
	if isWithinLine || len(b) == 0 || b[0] != 0 {
		return b
	}

	rest := bytes.TrimLeft(b, "\x00")
	f.pos += int64(len(b) - len(rest))
	if len(rest) == 0 && len(b) >= minHoleSize && f.text == f.file {
		dataStart, err := unix.Seek(int(f.file.Fd()), f.pos, unix.SEEK_DATA)
		if err == nil && dataStart > f.pos {
			f.pos = dataStart
		}
	}
	return rest
}

// appendPartial appends b to the incomplete line. Bytes beyond stream.MaxLine are only counted.
func (f *openFile) appendPartial(b []byte) {
	free := stream.MaxLine - len(f.partialLine)
	if len(b) > free {
		f.skippedBytes += int64(len(b) - free)
		b = b[:free]
	}
	f.partialLine = append(f.partialLine, b...)
}

// nextLine splits the first line off b, which was read at readOffset. size is the line's length in the file, including
// the newline, and is to be passed to advance. If b has no newline, ok is false and b is buffered.
func (f *openFile) nextLine(b []byte) (line, rest []byte, size int64, ok bool) {
	newline := bytes.IndexByte(b, '\n')
	if newline < 0 {
		f.appendPartial(b)
		return nil, nil, 0, false
	}

	line = b[:newline]
	size = int64(newline) + 1
	if len(f.partialLine) > 0 || newline > stream.MaxLine {
		f.appendPartial(line)
		line = f.partialLine
		size = f.partialSize() + 1
	}
	if f.pos == 0 {
		f.startsWithCRLines = oldlogs.HasInnerCR(line)
	}
	return line, b[newline+1:], size, true
}

// hasCRLineEnds reports whether lines end in CR alone, either at the start of the file or after its last LF. A CR
// elsewhere may come from a client, which is also why it is not accepted as a line end: the client could forge lines.
func (f *openFile) hasCRLineEnds() bool {
	return f.startsWithCRLines || oldlogs.HasInnerCR(f.partialLine)
}

func (f *openFile) hasCompressedData() bool { return oldlogs.HasCompressedData(f.head) }

// advance moves pos past a line of size bytes and reports whether the line was truncated.
func (f *openFile) advance(size int64) (truncated bool) {
	truncated = f.skippedBytes > 0
	f.advancePending(size)
	f.pos += f.pendingBytes
	f.pendingBytes = 0
	return truncated
}

// recordFormat returns the format of the file, which must contain at least one line.
func (f *openFile) recordFormat(parse stream.TimestampFunc) record.Format {
	if f.format != nil {
		return *f.format
	}

	head := make([]byte, record.HeadSize)
	n, _ := f.text.ReadAt(head, 0) // the next read reports an error
	format, isFinal := record.DetectGrowing(head[:n], parse)
	if isFinal {
		f.format = &format
	}
	return format
}

// advancePending moves the read offset past a container log record while a line is still incomplete. It leaves pos
// unchanged, so that the checkpoint stays before the record and a restart rereads it.
func (f *openFile) advancePending(size int64) {
	f.pendingBytes += size
	f.partialLine = f.partialLine[:0]
	f.skippedBytes = 0
}

func (f *openFile) close() { f.file.Close() }

// seekToLastLineEnd moves to the end of the last complete line before offset size.
func (f *openFile) seekToLastLineEnd(size int64) error {
	buf := make([]byte, min(size, stream.MaxLine))
	start := size - int64(len(buf))
	n, err := f.file.ReadAt(buf, start)
	if err != nil && err != io.EOF {
		return err
	}
	f.pos = start + int64(bytes.LastIndexByte(buf[:n], '\n')) + 1
	return nil
}

// seekToLastBytes moves to the first line that starts within the last n bytes.
func (f *openFile) seekToLastBytes(n int64) error {
	fi, err := f.file.Stat()
	if err != nil || fi.Size() <= n {
		return err
	}

	// The search starts one byte early, because a newline there means that a line starts exactly n bytes before the
	// end. If it finds no newline, reading starts within a line. The next read reports any error.
	f.pos = fi.Size() - n
	_ = scanLines(f.file, f.pos-1, func(_ []byte, end int64) bool {
		f.pos = end
		return false
	})
	return nil
}
