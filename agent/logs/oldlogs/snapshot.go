package oldlogs

import (
	"errors"
	"io"
	"os"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

var errShrunk = errors.New("the file was truncated while it was being read")

// A Snapshot lets several calls of Read see the same lines, even if the files grow or are renamed or removed. It keeps
// each regular file open and remembers its size. The zero value is ready for use, and must be closed afterwards. A
// Snapshot is not safe for concurrent use.
type Snapshot struct {
	files   map[string]snapshotFile // by name
	closers []io.Closer
}

// snapshotFile is what later attempts to open a name return: the content of the file, or an error.
type snapshotFile struct {
	content *io.SectionReader
	info    os.FileInfo
	err     error
}

// Close closes the files.
func (s *Snapshot) Close() {
	for _, c := range s.closers {
		c.Close()
	}
}

// open opens l with openFile if its name is new, and otherwise from the snapshot.
func (s *Snapshot) open(l *Log, openFile func(*Log) error) error {
	if f, ok := s.files[l.Name]; ok {
		l.file = f.content
		l.info = f.info
		return f.err
	}

	if s.files == nil {
		s.files = map[string]snapshotFile{}
	}
	if err := openFile(l); err != nil {
		s.files[l.Name] = snapshotFile{err: err}
		return err
	}
	if l.file == nil { // a stream can be read now, but not again
		err := hint.New("save the log to a file first", "cannot read %s twice: not a regular file", l.Name)
		s.files[l.Name] = snapshotFile{err: err}
		return nil
	}

	// Take over the file, so that closing l leaves it open, and limit it to its current size.
	s.closers = append(s.closers, l.closer)
	l.closer = nil
	l.file = io.NewSectionReader(shrinkDetector{l.file}, 0, l.info.Size())
	s.files[l.Name] = snapshotFile{content: l.file, info: l.info}
	return nil
}

// shrinkDetector wraps a file that is read only up to its earlier size, so that io.EOF means that it has shrunk.
type shrinkDetector struct{ file io.ReaderAt }

func (d shrinkDetector) ReadAt(b []byte, offset int64) (int, error) {
	n, err := d.file.ReadAt(b, offset)
	if err == io.EOF {
		err = errShrunk
	}
	return n, err
}
