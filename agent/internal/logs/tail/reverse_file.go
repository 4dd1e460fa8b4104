package tail

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const (
	blockSize = 4 << 20
	leadSize  = 256 << 10
)

// filesBack reads log files and what they were rotated to.
type filesBack struct {
	ctx     context.Context // of one search
	id      string
	paths   []string
	wanted  func(raw []byte) bool
	program string // that a container runs
	stamp   Stamp
}

// newestFirst returns the files of a path or pattern, the one first that was last written to.
func newestFirst(path string) []string {
	if !IsGlob(path) {
		return []string{path}
	}
	paths, _ := filepath.Glob(path) // a wrong pattern was refused before
	at := map[string]time.Time{}
	for _, p := range paths {
		if fi, err := os.Stat(p); err == nil {
			at[p] = fi.ModTime()
		}
	}
	slices.SortFunc(paths, func(a, b string) int { return at[b].Compare(at[a]) })
	return paths
}

// olderFiles returns what a log was rotated to, packed or not, the newest first.
func olderFiles(log string) (paths []string) {
	var found []rotated
	for _, p := range placesOf(log) {
		entries, _ := readDir(p.dir)
		for _, e := range entries {
			name := e.Name()
			if compressed(name) {
				name = name[:len(name)-len(filepath.Ext(name))]
			}
			if !e.Type().IsRegular() || suffixOf(name, p.base) == "" {
				continue
			}
			if fi, err := e.Info(); err == nil && fi.Size() > 0 {
				found = append(found, rotated{path: filepath.Join(p.dir, e.Name()), mtime: fi.ModTime()})
			}
		}
	}
	slices.SortFunc(found, func(a, b rotated) int { return b.mtime.Compare(a.mtime) })
	for _, r := range found {
		if !slices.Contains(paths, r.path) {
			paths = append(paths, r.path)
		}
	}
	return paths
}

// blocks passes the blocks of all files, file by file.
func (f *filesBack) blocks(yield func(Block) bool) {
	files := slices.Clone(f.paths)
	for _, log := range f.paths {
		for _, old := range olderFiles(log) {
			if !slices.Contains(files, old) { // a pattern may have it too
				files = append(files, old)
			}
		}
	}
	for _, path := range files {
		if !f.file(path, yield) {
			return
		}
	}
}

// readable says whether the log can be read at all. Just after a rotation there may be only older files.
func (f *filesBack) readable() bool {
	for _, path := range f.paths {
		file, _, err := openRegular(path)
		if err == nil {
			file.Close()
			return true
		}
		if errors.Is(err, fs.ErrNotExist) && len(olderFiles(path)) > 0 {
			return true
		}
	}
	return false
}

// file passes the blocks of one file. A file that cannot be read is left out: it may have been rotated away just now.
func (f *filesBack) file(path string, yield func(Block) bool) bool {
	file, _, err := openRegular(path)
	if err != nil {
		return true
	}
	defer file.Close()
	fi, err := file.Stat()
	if err != nil {
		return true
	}
	pass := func(lead, text []byte) bool {
		b := Block{Log: f.id, Ref: fi.ModTime(), Text: text, Size: len(text)}
		if b.Wanted = f.wanted(text); b.Wanted {
			b.Lead, b.Text = f.unwrap(lead), f.unwrap(text)
		}
		return f.ctx.Err() == nil && yield(b)
	}
	if compressed(path) {
		return forwards(f.ctx, file, path, pass)
	}
	return backwards(file, fi.Size(), pass)
}

// backwards passes a file from its end, in blocks that begin with a line.
func backwards(f io.ReaderAt, end int64, pass func(lead, text []byte) bool) bool {
	buf := make([]byte, min(end, leadSize+blockSize))
	for end > 0 {
		start := max(0, end-int64(len(buf)))
		n, err := f.ReadAt(buf[:end-start], start)
		if err != nil && err != io.EOF {
			return true // what is older is in other files
		}
		b, lead := buf[:n], 0
		if start > 0 {
			b = b[bytes.IndexByte(b, '\n')+1:] // its first line is not whole
			lead = behindLine(b, leadSize)
		}
		if !pass(b[:lead], b[lead:]) {
			return false
		}
		if end = start + int64(n-len(b)+lead); lead == 0 {
			end = start // the beginning of the file, or a line as long as a block
		}
	}
	return true
}

// behindLine returns where the first line that begins at or behind a place begins; 0 if there is none.
func behindLine(b []byte, at int) int {
	if at >= len(b) {
		return 0
	}
	if i := bytes.IndexByte(b[at:], '\n'); i >= 0 && at+i+1 < len(b) {
		return at + i + 1
	}
	return 0
}

// forwards passes a packed file from its beginning.
func forwards(ctx context.Context, f *os.File, name string, pass func(lead, text []byte) bool) bool {
	in, done, err := unpack(ctx, f, filepath.Ext(name))
	if err != nil {
		return true
	}
	defer done()
	buf := make([]byte, leadSize+blockSize)
	lead, have := 0, 0
	for {
		n, err := io.ReadFull(in, buf[have:])
		have += n
		whole := bytes.LastIndexByte(buf[:have], '\n') + 1
		if err != nil || whole <= lead {
			whole = have // the end of the file, or a line as long as a block
		}
		if whole > lead && !pass(buf[:lead], buf[lead:whole]) {
			return false
		}
		if err != nil {
			return true
		}
		from := behindLine(buf[:whole], max(0, whole-leadSize))
		if from == 0 {
			from = whole
		}
		lead, have = whole-from, copy(buf, buf[from:have])
	}
}

// unwrap makes log lines of the records of a container. Other lines stay as they are.
func (f *filesBack) unwrap(records []byte) []byte {
	w := wrappingOf(records)
	if w == bare {
		return records
	}
	z, joins := newZones(f.stamp, nil), joiner{}
	var out []byte
	for line := range bytes.Lines(records) {
		r, ok := w.open(bytes.TrimRight(line, "\n"))
		if !ok {
			continue
		}
		if text, whole := joins.add(r); whole {
			text, _ = z.inner(text, r.at, f.program)
			out = append(append(out, text...), '\n')
		}
	}
	return out
}
