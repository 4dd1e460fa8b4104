package oldlogs

import (
	"context"
	"fmt"
	"io"
	"math"
	"os"
	"time"

	"github.com/mxshield/mxshield/agent/parse/record"
)

// stdinName is the name that stands for standard input.
const stdinName = "-"

// An Opener opens logs by name. The zero value opens only files.
type Opener struct {
	Stdin io.Reader // the log with the name "-"
	// Streams opens the logs that are not files, such as a range of the journal, by name. A function must return the
	// same text each time, and only records from trusted users.
	Streams  map[string]func() (io.ReadCloser, error)
	Snapshot *Snapshot // if nil, files are read to their current end
	// Programs holds the programs that containers run, by the name of their log; see record.Options.
	Programs map[string]string

	// Year is the year of the first line if timestamps lack one. If Year is 0, such timestamps are placed in the twelve
	// months before the modification time of a regular file, or before Now for other logs.
	Year int
	Now  time.Time
}

// Open opens a log and reads its first bytes, which become Log.Head. Reading the log fails once ctx is done. The caller
// must close the log.
func (o *Opener) Open(ctx context.Context, name string) (*Log, error) {
	l, err := o.openUnread(name)
	if err != nil {
		return nil, err
	}
	if err := l.readHead(ctx); err != nil {
		l.Close()
		return nil, err
	}
	return l, nil
}

// openUnread opens a log without reading from it.
func (o *Opener) openUnread(name string) (*Log, error) {
	l := &Log{Name: name, RefTime: o.Now}
	l.records = record.Options{Program: o.Programs[name], Trusted: o.Streams[name] != nil}
	if err := o.openRaw(l); err != nil {
		return nil, err
	}

	if l.info != nil {
		l.RefTime = l.info.ModTime()
	}
	if o.Year != 0 {
		// Timestamps without a year are placed up to one day after RefTime, so December 30 puts all of them in o.Year.
		l.RefTime = time.Date(o.Year, 12, 30, 23, 59, 59, 0, time.Local)
	}
	return l, nil
}

// openRaw opens the source of the log's undecoded bytes. It sets l.file for a regular file, and l.stream for anything
// that can be read only once.
func (o *Opener) openRaw(l *Log) error {
	if open := o.Streams[l.Name]; open != nil {
		stream, err := open()
		l.stream = stream
		l.closer = stream
		return err
	}
	if o.Snapshot != nil {
		return o.Snapshot.open(l, o.openFile)
	}
	return o.openFile(l)
}

// openFile opens standard input or a file of any type.
func (o *Opener) openFile(l *Log) error {
	if l.Name == stdinName && o.Stdin != nil {
		l.stream = o.Stdin
		l.info = regularFileInfo(o.Stdin)
		return nil
	}

	f, err := os.Open(l.Name)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	switch {
	case err != nil:
		f.Close()
		return err
	case info.IsDir():
		f.Close()
		return fmt.Errorf("cannot read %s: is a directory", l.Name)
	case info.Mode().IsRegular():
		l.file = io.NewSectionReader(f, 0, math.MaxInt64)
		l.info = info
	default:
		l.stream = f
	}
	l.closer = f
	return nil
}

// regularFileInfo returns nil unless r is a regular file.
func regularFileInfo(r io.Reader) os.FileInfo {
	if f, ok := r.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return info
		}
	}
	return nil
}
