package discover

import (
	"bytes"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/daemons"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// These constants limit the sample that is taken of a log file.
const (
	sampleBytes    = 4 << 20  // bytes read from the end of the file
	sampleMessages = 4        // number of recent messages per mail server that are compared with other files
	shortLogSize   = 64 << 10 // size below which the sample also covers the newest rotated file
)

// A logSample holds the end of a log file and the mail servers that appear in it. Discovery uses it to tell whose log a
// syslog file is, and whether two files, such as mail.log and mail.info, receive the same lines.
type logSample struct {
	path         string
	err          error            // set if the file cannot be read
	mtime        time.Time        // modification time of the file
	text         []byte           // the last bytes of the file
	lastMessages map[int][][]byte // most recent messages, by index into daemons.All
}

// sampleLog reads the end of a log and, if the log is short, also the end of its newest rotated file.
func sampleLog(path string) *logSample { return sampleLogBefore(path, math.MaxInt64) }

// sampleLogBefore is like sampleLog, but ignores what follows an offset.
func sampleLogBefore(path string, end int64) *logSample {
	s := &logSample{path: path, lastMessages: map[int][][]byte{}}
	s.text, s.mtime, s.err = readFileEnd(path, end)
	if s.err != nil {
		return s
	}
	if len(s.text) < shortLogSize {
		s.prependRotated()
	}

	for line := range bytes.Lines(s.text) {
		if server, message := daemons.ForLine(line); server != daemons.None {
			list := append(s.lastMessages[server], bytes.TrimSpace(message))
			s.lastMessages[server] = list[max(0, len(list)-sampleMessages):]
		}
	}
	return s
}

// prependRotated adds the end of the log's newest rotated file to the sample, if there is one that can be read.
func (s *logSample) prependRotated() {
	path, ok := tail.NewestRotated(s.path)
	if !ok {
		return
	}
	text, mtime, err := readFileEnd(path, math.MaxInt64)
	if err != nil {
		return
	}

	if len(s.text) == 0 {
		s.mtime = mtime
	}
	s.text = append(text, s.text...)
}

// readFileEnd returns the lines in the last sampleBytes before an offset in a file, and its modification time.
func readFileEnd(path string, end int64) ([]byte, time.Time, error) {
	f, fi, err := tail.OpenRegular(path)
	if err != nil {
		return nil, time.Time{}, err
	}
	defer f.Close()

	end = min(end, fi.Size())
	from := max(0, end-sampleBytes)
	text := make([]byte, end-from)
	n, err := f.ReadAt(text, from)
	if err != nil && err != io.EOF {
		return nil, time.Time{}, err
	}

	text = text[:n]
	if from > 0 { // skip the partial first line
		_, text, _ = bytes.Cut(text, []byte("\n"))
	}
	return text, fi.ModTime(), nil
}

// sharesLines reports whether s contains one of the last lines that the mail server has in the other sample. Syslog can
// write the same line to several files.
func (s *logSample) sharesLines(other *logSample, server int) bool {
	return slices.ContainsFunc(other.lastMessages[server], func(message []byte) bool {
		return len(message) > 0 && bytes.Contains(s.text, message)
	})
}

// sameFile reports whether two paths refer to the same file.
func sameFile(a, b string) bool {
	infoA, err := os.Stat(a)
	if err != nil {
		return filepath.Clean(a) == filepath.Clean(b)
	}
	infoB, err := os.Stat(b)
	return err == nil && os.SameFile(infoA, infoB)
}

func matchesAnyFile(pattern string) bool {
	list, _ := filepath.Glob(pattern)
	return len(list) > 0
}
