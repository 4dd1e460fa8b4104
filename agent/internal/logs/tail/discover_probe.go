package tail

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// Bounds of a look into a log file.
const (
	probeBytes  = 4 << 20 // from its end
	probeLatest = 4       // last messages of a mail server that are looked for in other files
)

// A probe is the end of a log file, and which mail servers write there.
type probe struct {
	path   string
	err    error            // it cannot be read
	mtime  time.Time        // when it was last written
	text   []byte           // its end
	latest map[int][][]byte // the last messages of each mail server
}

// lookInto reads the end of a log, and of the last rotated file if the log is short.
func lookInto(path string) *probe {
	p := &probe{path: path, latest: map[int][][]byte{}}
	f, _, err := openRegular(path)
	if err != nil {
		p.err = err
		return p
	}
	defer f.Close()
	if p.text, p.mtime, err = endOf(f, probeBytes); err != nil {
		p.err = err
		return p
	}
	if len(p.text) < 64<<10 {
		older := pick(listRotated(placesOf(path), false), time.Time{}, nil, func(r rotated) bool { return r.size > 0 })
		if n := len(older); n > 0 {
			if o, err := os.Open(older[n-1].path); err == nil {
				before, at, _ := endOf(o, probeBytes)
				o.Close()
				if len(p.text) == 0 {
					p.mtime = at
				}
				p.text = append(before, p.text...)
			}
		}
	}
	for line := range bytes.Lines(p.text) {
		if who, message := writerOf(line); who >= 0 {
			list := append(p.latest[who], bytes.TrimSpace(message))
			p.latest[who] = list[max(0, len(list)-probeLatest):]
		}
	}
	return p
}

func endOf(f *os.File, n int64) ([]byte, time.Time, error) {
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
	if b = b[:k]; from > 0 { // not from the middle of a line
		_, b, _ = bytes.Cut(b, []byte("\n"))
	}
	return b, fi.ModTime(), nil
}

// writers returns the mail servers that have lines in the file.
func (p *probe) writers() (list []int) {
	for who := range p.latest {
		list = append(list, who)
	}
	slices.Sort(list)
	return list
}

// has says whether p has one of the last lines that a mail server wrote to o. syslog may write a line to several files.
func (p *probe) has(o *probe, who int) bool {
	return slices.ContainsFunc(o.latest[who], func(m []byte) bool { return len(m) > 0 && bytes.Contains(p.text, m) })
}

// sameFile says whether two paths lead to one file.
func sameFile(a, b string) bool {
	x, err := os.Stat(a)
	if err != nil {
		return filepath.Clean(a) == filepath.Clean(b)
	}
	y, err := os.Stat(b)
	return err == nil && os.SameFile(x, y)
}
