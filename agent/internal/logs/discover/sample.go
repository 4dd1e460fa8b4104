package discover

import (
	"bytes"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/logs/daemons"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// These constants limit the sample that is taken of a log file.
const (
	sampleBytes    = 4 << 20 // bytes read from the end of the file
	sampleMessages = 4       // number of recent messages per mail server that are compared with other files
)

// A logSample holds the end of a log file and the mail servers that appear in it.
type logSample struct {
	path         string
	err          error            // set if the file cannot be read
	mtime        time.Time        // modification time of the file
	text         []byte           // the last bytes of the file
	lastMessages map[int][][]byte // most recent messages, by index into daemons
}

// sampleLog reads the end of a log and, if the log is short, also the end of its newest rotated file.
func sampleLog(path string) *logSample {
	p := &logSample{path: path, lastMessages: map[int][][]byte{}}
	f, _, err := tail.OpenRegular(path)
	if err != nil {
		p.err = err
		return p
	}
	defer f.Close()
	if p.text, p.mtime, err = readFileEnd(f, sampleBytes); err != nil {
		p.err = err
		return p
	}
	if len(p.text) < 64<<10 {
		if rotated, ok := tail.NewestRotated(path); ok {
			if o, err := os.Open(rotated); err == nil {
				before, at, _ := readFileEnd(o, sampleBytes)
				o.Close()
				if len(p.text) == 0 {
					p.mtime = at
				}
				p.text = append(before, p.text...)
			}
		}
	}
	for line := range bytes.Lines(p.text) {
		if server, message := daemons.ForLine(line); server >= 0 {
			list := append(p.lastMessages[server], bytes.TrimSpace(message))
			p.lastMessages[server] = list[max(0, len(list)-sampleMessages):]
		}
	}
	return p
}

func readFileEnd(f *os.File, n int64) ([]byte, time.Time, error) {
	fi, err := f.Stat()
	if err != nil {
		return nil, time.Time{}, err
	}
	from := max(0, fi.Size()-n)
	b := make([]byte, fi.Size()-from)
	k, err := f.ReadAt(b, from)
	if err != nil && err != io.EOF {
		return nil, time.Time{}, err
	}
	b = b[:k]
	if from > 0 { // skip the partial first line
		_, b, _ = bytes.Cut(b, []byte("\n"))
	}
	return b, fi.ModTime(), nil
}

// serverIndexes returns the indexes in daemons.All of the mail servers that have lines in the sample.
func (p *logSample) serverIndexes() []int { return slices.Sorted(maps.Keys(p.lastMessages)) }

// sharesLines reports whether p contains one of the last lines that the mail server has in the sample o. Syslog can
// write the same line to several files.
func (p *logSample) sharesLines(o *logSample, server int) bool {
	return slices.ContainsFunc(o.lastMessages[server], func(m []byte) bool {
		return len(m) > 0 && bytes.Contains(p.text, m)
	})
}

// sameFile reports whether two paths refer to the same file.
func sameFile(a, b string) bool {
	x, err := os.Stat(a)
	if err != nil {
		return filepath.Clean(a) == filepath.Clean(b)
	}
	y, err := os.Stat(b)
	return err == nil && os.SameFile(x, y)
}
