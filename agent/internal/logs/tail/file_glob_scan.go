package tail

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// match is a file that the pattern matches.
type match struct {
	path  string
	ino   uint64
	mtime time.Time
}

// scan looks for files that came and went. It returns false when ctx is done.
func (w *globber) scan(out chan<- Batch) bool {
	paths, err := w.paths()
	if err != nil {
		return true // cannot be: the pattern was checked
	}
	w.leaveAll()
	there := make(map[string]bool, len(paths))
	for _, path := range paths {
		there[path] = true
	}
	if !w.forgetRests(there, out) || !w.forgetGone(there, out) {
		return false
	}
	found, ignored := w.newMatches(paths)
	if w.first {
		found = append(found, w.missingLogs(there)...)
	}
	found, left, err := w.choose(found, out)
	if err != nil {
		return false
	}
	w.beginAll(found)
	w.first = false
	w.report(ignored, left)
	return w.catchUp(out)
}

// forgetRests forgets the files that there was no room for and that are gone. It returns false when ctx is done.
func (w *globber) forgetRests(there map[string]bool, out chan<- Batch) bool {
	for id := range w.rests {
		if there[strings.TrimPrefix(id, "file:")] {
			continue
		}
		hasMark := w.marks[id] != nil
		delete(w.rests, id)
		delete(w.marks, id)
		if hasMark && !send(w.ctx, out, Batch{Input: id, Of: w.g.ID(), Read: time.Now()}) {
			return false
		}
	}
	return true
}

// forgetGone stops following files that are gone for long, that are no files any more, or that turn out to be rotated ones. It returns
// false when ctx is done.
func (w *globber) forgetGone(there map[string]bool, out chan<- Batch) bool {
	now := time.Now()
	for _, p := range w.parts() {
		select {
		case err := <-p.done: // it is no file any more, or never was
			p.done <- err
			w.drop(p)
			continue
		default:
		}
		if there[p.path] {
			p.gone = time.Time{}
			// A log that was rotated to this file may have come to be seen only now.
			if st := p.in.Status(); st.State == Following && st.Lag == 0 && w.rotated(p.path) && !w.forget(p, out) {
				return false
			}
			continue
		}
		if p.gone.IsZero() {
			p.gone = now
		}
		if now.Sub(later(p.gone, p.in.Status().LastLine)) >= w.opts.Forget && !w.forget(p, out) {
			return false
		}
	}
	return true
}

// newMatches returns the files at paths that are not followed yet, and how many rotated ones it has left out.
func (w *globber) newMatches(paths []string) (found []match, ignored int) {
	names := map[uint64]bool{} // inodes of files with a name that is no link
	links := map[string]bool{}
	for _, path := range paths {
		fi, err := os.Lstat(path)
		switch {
		case err != nil:
		case fi.Mode()&fs.ModeSymlink != 0:
			links[path] = true
		case fi.Mode().IsRegular() && !w.rotated(path):
			names[fi.Sys().(*syscall.Stat_t).Ino] = true
		}
	}
	for _, path := range paths {
		if w.g.followed(path) {
			continue
		}
		if w.rotated(path) {
			ignored++
			continue
		}
		fi, err := os.Stat(path)
		if err != nil || !fi.Mode().IsRegular() {
			continue
		}
		ino := fi.Sys().(*syscall.Stat_t).Ino
		if links[path] && names[ino] { // the file is followed by its name; later the link may lead to another one
			continue
		}
		found = append(found, match{path, ino, fi.ModTime()})
	}
	return found, ignored
}

// missingLogs returns the logs that have a mark, but no file at their path: they were rotated while the agent was down.
func (w *globber) missingLogs(there map[string]bool) (found []match) {
	now := time.Now()
	for id := range w.marks {
		if path := w.pathOf(id); path != "" && !there[path] && !w.rotated(path) {
			found = append(found, match{path: path, mtime: now})
		}
	}
	return found
}

// choose returns those of found that can be followed, and how many files are left out. If there are too many, those that were written to
// last are taken. The error is ctx's.
func (w *globber) choose(found []match, out chan<- Batch) (chosen []match, left int, err error) {
	left = max(0, len(found)+len(w.parts())-w.opts.Max)
	if left == 0 {
		return found, 0, nil
	}
	slices.SortStableFunc(found, func(a, b match) int { return b.mtime.Compare(a.mtime) })
	if chosen, err = w.makeRoom(found, out); err != nil {
		return nil, 0, err
	}
	for _, m := range found[len(chosen):] {
		w.rests["file:"+m.path] = true
	}
	if !w.told {
		w.opts.Log.Warn("more files match than can be followed", "input", w.g.ID(), "left_out", left, "limit", w.opts.Max,
			"hint", "narrow the pattern, or name several")
		w.told = true
	}
	return chosen, left, nil
}

// beginAll follows files, in the order of their names. At the start they share Back.
func (w *globber) beginAll(found []match) {
	if len(found) == 0 {
		return
	}
	slices.SortStableFunc(found, func(a, b match) int { return strings.Compare(a.path, b.path) })
	back := w.opts.File.Back
	if w.first && len(found) > 1 {
		back = max(back/int64(len(found)), 16<<20)
	}
	if pace := w.opts.File.Pace; pace != nil { // no file may read ahead before the last one has joined
		pace.join(w.g.ID())
		defer pace.leave(w.g.ID())
	}
	taken := w.taken()
	for _, m := range found {
		w.begin(m, back, taken)
	}
}

// report brings the glob's own Status up to date.
func (w *globber) report(ignored, left int) {
	n := len(w.parts())
	w.g.set(func(s *Status) {
		s.State, s.Detail = Following, hint.Count(n, "file", "files")
		s.Missing, s.Hidden = n == 0, false
		if n == 0 {
			s.State, s.Detail = Waiting, "waiting for a file that matches"
			if home := hiddenHome(w.g.pattern); home != "" {
				s.Detail, s.Hidden = s.Detail+": "+HomeHint(home), true
			}
		}
		if ignored > 0 {
			s.Detail += "; " + hint.Count(ignored, "rotated one that matches is left out", "rotated ones that match are left out")
		}
		s.LastError, s.LeftOut = "", left
		if left > 0 {
			s.LastError = describe(tooMany(left, w.opts.Max))
		}
	})
}

func (w *globber) paths() ([]string, error) {
	if w.opts.list != nil {
		return w.opts.list(), nil
	}
	return filepath.Glob(w.g.pattern)
}

func (g *Glob) followed(path string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.parts[path] != nil
}

// rotated says whether a file is a rotated log: it is compressed, or there is a log with the name that it had before.
func (w *globber) rotated(path string) bool {
	if compressed(path) {
		return true
	}
	dir, name := filepath.Split(path)
	return slices.ContainsFunc(rotatedBases(name), func(base string) bool {
		base = dir + base
		if w.g.followed(base) || w.marks["file:"+base] != nil {
			return true
		}
		fi, err := os.Stat(base)
		return err == nil && fi.Mode().IsRegular()
	})
}

// pathOf returns the path of a file's ID if the pattern matches it, else "".
func (w *globber) pathOf(id string) string {
	path, ok := strings.CutPrefix(id, "file:")
	if !ok || IsGlob(path) || w.opts.list != nil {
		return ""
	}
	if ok, _ = filepath.Match(w.g.pattern, path); !ok {
		return ""
	}
	return path
}

// rotatedBases returns the names that a rotated log may have had: mail.log for mail.log.1, mail.log-20260131,
// mail.1.log and mail-20260131.log.
func rotatedBases(name string) (out []string) {
	add := func(stem, ext string) {
		for i := 1; i < len(stem); i++ {
			if rotatedSuffix(stem, stem[:i]) != "" {
				out = append(out, stem[:i]+ext)
			}
		}
	}
	add(name, "")
	if ext := filepath.Ext(name); ext != "" && strings.Trim(ext, ".0123456789") != "" {
		add(strings.TrimSuffix(name, ext), ext) // logrotate's "extension"
	}
	return out
}

// makeRoom returns those of found, the newest first, that can be followed. For a newer file it stops following an older one that
// was read to its end, and keeps the mark of that.
func (w *globber) makeRoom(found []match, out chan<- Batch) ([]match, error) {
	idle := map[*part]time.Time{}
	for _, p := range w.parts() {
		if fi, err := os.Stat(p.path); err == nil {
			if st := p.in.Status(); st.State == Following && st.Lag == 0 && st.Detail == "" && p.mark != nil {
				idle[p] = fi.ModTime()
			}
		}
	}
	for i, m := range found {
		if len(w.parts())+i < w.opts.Max {
			continue
		}
		var oldest *part
		for p, t := range idle {
			if oldest == nil || t.Before(idle[oldest]) {
				oldest = p
			}
		}
		if oldest == nil || !idle[oldest].Before(m.mtime) {
			return found[:i], nil
		}
		delete(idle, oldest)
		if !w.end(oldest, out) {
			return nil, w.ctx.Err()
		}
		w.marks[oldest.in.ID()], w.rests[oldest.in.ID()] = oldest.mark, true
	}
	return found, nil
}

// taken returns the inodes of the files being read, and of those at their paths now, because a link may have changed a moment ago.
func (w *globber) taken() map[uint64]bool {
	inos := map[uint64]bool{}
	for _, p := range w.parts() {
		for _, ino := range p.inos {
			inos[ino] = true
		}
		if ino, err := inodeAt(p.path); err == nil {
			inos[ino] = true
		}
	}
	return inos
}

// begin follows a file, unless it is being read under another name.
func (w *globber) begin(m match, back int64, taken map[uint64]bool) {
	id := "file:" + m.path
	mark := w.marks[id]
	if mark == nil && m.ino != 0 {
		if taken[m.ino] {
			return
		}
		if w.first && w.knownElsewhere(m) {
			return // the log with that mark finishes it first
		}
		mark = w.leftAt(m)
	}
	delete(w.marks, id)
	delete(w.rests, id)
	o := w.opts.File
	o.Back = back
	if w.opts.program != nil {
		o.program = w.opts.program(m.path)
	}
	ctx, cancel := context.WithCancel(w.ctx)
	o.left = func(p position) {
		select {
		case w.lefts <- p:
		case <-ctx.Done():
		}
	}
	p := &part{path: m.path, in: w.opts.input(m.path, o), cancel: cancel, done: make(chan error, 1), mark: mark}
	if m.ino != 0 {
		p.inos = append(p.inos, m.ino)
	}
	if old, err := decodeMark(mark); err == nil {
		for _, f := range old.Files {
			p.inos = append(p.inos, f.Ino)
		}
	}
	for _, ino := range p.inos {
		taken[ino] = true
	}
	w.g.mu.Lock()
	w.g.parts[m.path] = p
	w.g.mu.Unlock()
	w.opts.Log.Info("following", "input", id, "of", w.g.ID())
	go func() { p.done <- p.in.Run(ctx, mark, w.batches) }()
}

func inodeAt(path string) (uint64, error) {
	var st syscall.Stat_t
	err := syscall.Stat(path, &st)
	return st.Ino, err
}

// known is a place in a file, from a mark of the start.
type known struct {
	path string // of the log with that mark
	at   position
}

// knownElsewhere says whether the mark of another log that matches has a place in this file.
func (w *globber) knownElsewhere(m match) bool {
	if w.known == nil {
		w.known = map[uint64][]known{}
		for id, b := range w.marks {
			path := w.pathOf(id)
			if path == "" {
				continue
			}
			k, err := decodeMark(b)
			if err != nil {
				continue
			}
			for _, p := range k.Files {
				w.known[p.Ino] = append(w.known[p.Ino], known{path, p})
			}
		}
	}
	return slices.ContainsFunc(w.known[m.ino], func(k known) bool {
		return k.path != m.path && w.marks["file:"+k.path] != nil && w.is(m.path, k.at)
	})
}

// is says whether p is a place in the file at path.
func (w *globber) is(path string, p position) bool {
	s, err := newSource(path)
	if err != nil {
		return false
	}
	defer s.close()
	return s.is(p)
}

// leftAt returns the mark to go on with in a file that was read under another name, nil if it was not.
func (w *globber) leftAt(m match) []byte {
	pos, ok := w.left[m.ino]
	if !ok {
		return nil
	}
	delete(w.left, m.ino)
	if !w.is(m.path, pos) {
		return nil // the inode is another file's now
	}
	return mark{Time: time.Now().UnixMicro(), Files: []position{pos}}.encode()
}

// forget stops following a file that is gone, and lets the consumer delete its mark. It returns false when ctx is done.
func (w *globber) forget(p *part, out chan<- Batch) bool {
	if !w.end(p, out) {
		return false
	}
	w.opts.Log.Info("forgetting a log file that is gone", "input", p.in.ID(), "of", w.g.ID())
	return send(w.ctx, out, Batch{Input: p.in.ID(), Of: w.g.ID(), Read: time.Now()})
}

// end stops following a file. It returns false when ctx is done.
func (w *globber) end(p *part, out chan<- Batch) bool {
	p.cancel()
	for waiting := true; waiting; { // what it was about to hand over
		select {
		case b := <-w.batches:
			if !w.pass(b, out) {
				return false
			}
		case pos := <-w.lefts:
			w.leave(pos)
		case err := <-p.done:
			p.done <- err
			waiting = false
		}
	}
	w.drop(p)
	return true
}

func (w *globber) drop(p *part) {
	p.cancel()
	if m, err := decodeMark(p.mark); err == nil {
		for _, f := range m.Files { // it may live on under another name
			w.leave(f)
		}
	}
	w.g.mu.Lock()
	delete(w.g.parts, p.path)
	w.g.mu.Unlock()
}
