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
	"github.com/mxshield/mxshield/agent/internal/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
)

// globMatch is a file that matches the pattern.
type globMatch struct {
	path  string
	ino   uint64
	mtime time.Time
}

// scan checks for files that have appeared or disappeared. It returns false when ctx is done.
func (w *globRunner) scan(out chan<- stream.Batch) bool {
	paths, err := w.paths()
	if err != nil {
		return true // unreachable: Run has validated the pattern
	}
	w.collectFinalPositions()
	present := make(map[string]bool, len(paths))
	for _, path := range paths {
		present[path] = true
	}
	if !w.forgetDeletedExcess(present, out) || !w.forgetObsolete(present, out) {
		return false
	}
	found, ignored := w.newMatches(paths)
	if w.isFirstScan {
		found = append(found, w.missingLogs(present)...)
	}
	found, left, err := w.selectFiles(found, out)
	if err != nil {
		return false
	}
	w.startFiles(found)
	w.isFirstScan = false
	w.updateStatus(ignored, left)
	return w.sendCaughtUp(out)
}

// forgetDeletedExcess deletes the checkpoints of files that were not followed because of MaxFiles and no longer exist.
// It returns false when ctx is done.
func (w *globRunner) forgetDeletedExcess(present map[string]bool, out chan<- stream.Batch) bool {
	for id := range w.excessFiles {
		if present[strings.TrimPrefix(id, "file:")] {
			continue
		}
		hasCheckpoint := w.checkpoints[id] != nil
		delete(w.excessFiles, id)
		delete(w.checkpoints, id)
		if hasCheckpoint && !stream.Send(w.ctx, out, stream.Batch{Input: id, Parent: w.glob.ID(), ReadTime: time.Now()}) {
			return false
		}
	}
	return true
}

// forgetObsolete stops following files that were deleted long ago, are no longer regular files, or turn out to be
// rotated logs. It returns false when ctx is done.
func (w *globRunner) forgetObsolete(present map[string]bool, out chan<- stream.Batch) bool {
	now := time.Now()
	for _, p := range w.glob.followedFiles() {
		select {
		case err := <-p.done: // Run has returned, so the path is not a regular file
			p.done <- err
			w.removeFile(p)
			continue
		default:
		}
		if present[p.path] {
			p.missingSince = time.Time{}
			// A followed file such as mail.log.1 is recognized as a rotated log only once mail.log appears. Stop
			// following it when it has been read to the end.
			if st := p.input.Status(); st.State == stream.Following && st.Lag == 0 && w.isRotated(p.path) && !w.forgetFile(p, out) {
				return false
			}
			continue
		}
		if p.missingSince.IsZero() {
			p.missingSince = now
		}
		if now.Sub(stream.Later(p.missingSince, p.input.Status().LastLineAt)) >= w.opts.ForgetAfter && !w.forgetFile(p, out) {
			return false
		}
	}
	return true
}

// newMatches returns the files in paths that are not followed yet, and the number of rotated files that it ignored.
func (w *globRunner) newMatches(paths []string) (found []globMatch, ignored int) {
	names := map[uint64]bool{} // inodes of the files that match directly, not through a symlink
	links := map[string]bool{}
	for _, path := range paths {
		fi, err := os.Lstat(path)
		switch {
		case err != nil:
		case fi.Mode()&fs.ModeSymlink != 0:
			links[path] = true
		case fi.Mode().IsRegular() && !w.isRotated(path):
			names[fi.Sys().(*syscall.Stat_t).Ino] = true
		}
	}
	for _, path := range paths {
		if w.glob.isFollowed(path) {
			continue
		}
		if w.isRotated(path) {
			ignored++
			continue
		}
		fi, err := os.Stat(path)
		if err != nil || !fi.Mode().IsRegular() {
			continue
		}
		ino := fi.Sys().(*syscall.Stat_t).Ino
		if links[path] && names[ino] { // the target is already followed; the link may point elsewhere later
			continue
		}
		found = append(found, globMatch{path, ino, fi.ModTime()})
	}
	return found, ignored
}

// missingLogs returns the logs that have a checkpoint but no file at their path, because they were rotated while the
// agent was down.
func (w *globRunner) missingLogs(present map[string]bool) (found []globMatch) {
	now := time.Now()
	for id := range w.checkpoints {
		if path := w.matchingPath(id); path != "" && !present[path] && !w.isRotated(path) {
			found = append(found, globMatch{path: path, mtime: now})
		}
	}
	return found
}

// selectFiles returns the files in found that fit within MaxFiles, preferring the most recently written, and the number
// of files left out. It fails only if ctx is done.
func (w *globRunner) selectFiles(found []globMatch, out chan<- stream.Batch) (chosen []globMatch, left int, err error) {
	left = max(0, len(found)+len(w.glob.followedFiles())-w.opts.MaxFiles)
	if left == 0 {
		return found, 0, nil
	}
	slices.SortStableFunc(found, func(a, b globMatch) int { return b.mtime.Compare(a.mtime) })
	if chosen, err = w.makeRoom(found, out); err != nil {
		return nil, 0, err
	}
	for _, m := range found[len(chosen):] {
		w.excessFiles["file:"+m.path] = true
	}
	if !w.warnedTooManyFiles {
		w.opts.Log.Warn("pattern matches too many files", "input", w.glob.ID(), "left_out", left, "limit", w.opts.MaxFiles,
			"hint", "narrow the pattern, or split it into several patterns")
		w.warnedTooManyFiles = true
	}
	return chosen, left, nil
}

// startFiles starts following the files in order of their paths. On the first scan, the MaxBackfill byte limit is
// divided among the files.
func (w *globRunner) startFiles(found []globMatch) {
	if len(found) == 0 {
		return
	}
	slices.SortStableFunc(found, func(a, b globMatch) int { return strings.Compare(a.path, b.path) })
	back := w.opts.File.MaxBackfill
	if w.isFirstScan && len(found) > 1 {
		back = max(back/int64(len(found)), 16<<20)
	}
	// Join the synchronizer under the glob's ID, so that no file reads ahead until all new files have joined.
	if synchronizer := w.opts.File.Synchronizer; synchronizer != nil {
		synchronizer.join(w.glob.ID())
		defer synchronizer.leave(w.glob.ID())
	}
	taken := w.inodesInUse()
	for _, m := range found {
		w.startFile(m, back, taken)
	}
}

// updateStatus updates the status of the glob itself.
func (w *globRunner) updateStatus(ignored, left int) {
	n := len(w.glob.followedFiles())
	w.glob.updateStatus(func(s *stream.Status) {
		s.State, s.Detail = stream.Following, hint.Count(n, "file", "files")
		s.Missing = n == 0
		s.HiddenByProtectHome = false
		if n == 0 {
			s.State = stream.Waiting
			s.Detail = "waiting for a matching file"
			if home := hiddenHome(w.glob.pattern); home != "" {
				s.Detail = s.Detail + ": " + ProtectHomeHint(home)
				s.HiddenByProtectHome = true
			}
		}
		if ignored > 0 {
			s.Detail += "; " + hint.Count(ignored, "rotated file ignored", "rotated files ignored")
		}
		s.LastError = ""
		s.ExcessFiles = left
		if left > 0 {
			s.LastError = hint.Text(tooManyFilesError(left, w.opts.MaxFiles))
		}
	})
}

func (w *globRunner) paths() ([]string, error) {
	if w.opts.ListFiles != nil {
		return w.opts.ListFiles(), nil
	}
	return filepath.Glob(w.glob.pattern)
}

func (g *Glob) isFollowed(path string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.files[path] != nil
}

// isRotated reports whether path is a rotated log: either it is compressed, or a log with its original name exists.
func (w *globRunner) isRotated(path string) bool {
	if oldlogs.IsCompressed(path) {
		return true
	}
	dir, name := filepath.Split(path)
	return slices.ContainsFunc(rotatedBases(name), func(base string) bool {
		base = dir + base
		if w.glob.isFollowed(base) || w.checkpoints["file:"+base] != nil {
			return true
		}
		fi, err := os.Stat(base)
		return err == nil && fi.Mode().IsRegular()
	})
}

// matchingPath returns the path in a file input's ID if it matches the pattern, and "" otherwise.
func (w *globRunner) matchingPath(id string) string {
	path, ok := strings.CutPrefix(id, "file:")
	if !ok || IsGlob(path) || w.opts.ListFiles != nil {
		return ""
	}
	ok, _ = filepath.Match(w.glob.pattern, path)
	if !ok {
		return ""
	}
	return path
}

// rotatedBases returns the possible original names of a rotated log. For example, mail.log is the original name of
// mail.log.1, mail.log-20260131, mail.1.log, mail-20260131.log and mail.log.processed.
func rotatedBases(name string) (out []string) {
	add := func(stem, ext string) {
		for i := 1; i < len(stem); i++ {
			if oldlogs.TrailingRotationSuffix(stem, stem[:i]) != "" {
				out = append(out, stem[:i]+ext)
			}
		}
	}
	add(name, "")
	if base, _, ok := strings.Cut(name, oldlogs.ProcessedSuffix); ok {
		out = append(out, base)
	}
	if ext := filepath.Ext(name); ext != "" && strings.Trim(ext, ".0123456789") != "" {
		add(strings.TrimSuffix(name, ext), ext) // logrotate's "extension" directive keeps the extension last
	}
	return out
}

// makeRoom returns as many of the candidate files, which are sorted newest first, as MaxFiles allows. To admit a newer
// file, it stops following an older one that has been read to the end, and keeps that file's checkpoint.
func (w *globRunner) makeRoom(found []globMatch, out chan<- stream.Batch) ([]globMatch, error) {
	idle := map[*globFile]time.Time{}
	for _, p := range w.glob.followedFiles() {
		if fi, err := os.Stat(p.path); err == nil {
			if st := p.input.Status(); st.State == stream.Following && st.Lag == 0 && st.Detail == "" && p.checkpoint != nil {
				idle[p] = fi.ModTime()
			}
		}
	}
	for i, m := range found {
		if len(w.glob.followedFiles())+i < w.opts.MaxFiles {
			continue
		}
		var oldest *globFile
		for p, t := range idle {
			if oldest == nil || t.Before(idle[oldest]) {
				oldest = p
			}
		}
		if oldest == nil || !idle[oldest].Before(m.mtime) {
			return found[:i], nil
		}
		delete(idle, oldest)
		if !w.stopFile(oldest, out) {
			return nil, w.ctx.Err()
		}
		w.checkpoints[oldest.input.ID()], w.excessFiles[oldest.input.ID()] = oldest.checkpoint, true
	}
	return found, nil
}

// inodesInUse returns the inodes of the files being read. It includes the inodes currently at their paths, because a
// symlink may just have changed.
func (w *globRunner) inodesInUse() map[uint64]bool {
	inos := map[uint64]bool{}
	for _, p := range w.glob.followedFiles() {
		for _, ino := range p.inodes {
			inos[ino] = true
		}
		if ino, err := statInode(p.path); err == nil {
			inos[ino] = true
		}
	}
	return inos
}

// startFile starts following a file, unless the file is already being read under another name.
func (w *globRunner) startFile(m globMatch, back int64, taken map[uint64]bool) {
	id := "file:" + m.path
	checkpointData := w.checkpoints[id]
	if checkpointData == nil && m.ino != 0 {
		if taken[m.ino] {
			return
		}
		if w.isFirstScan && w.belongsToOtherLog(m) {
			return // the follower of the other log will read this file to its end
		}
		checkpointData = w.checkpointAfterRename(m)
	}
	delete(w.checkpoints, id)
	delete(w.excessFiles, id)
	o := w.opts.File
	o.MaxBackfill = back
	if w.opts.ProgramForFile != nil {
		o.program = w.opts.ProgramForFile(m.path)
	}
	ctx, cancel := context.WithCancel(w.ctx)
	o.onFileClosed = func(p stream.Position) {
		select {
		case w.closedFiles <- p:
		case <-ctx.Done():
		}
	}
	p := &globFile{
		path:       m.path,
		input:      w.opts.newInput(m.path, o),
		cancel:     cancel,
		done:       make(chan error, 1),
		checkpoint: checkpointData,
	}
	if m.ino != 0 {
		p.inodes = append(p.inodes, m.ino)
	}
	if old, err := stream.DecodeCheckpoint(checkpointData); err == nil {
		for _, f := range old.Files {
			p.inodes = append(p.inodes, f.Ino)
		}
	}
	for _, ino := range p.inodes {
		taken[ino] = true
	}
	w.glob.mu.Lock()
	w.glob.files[m.path] = p
	w.glob.mu.Unlock()
	w.opts.Log.Info("following", "input", id, "of", w.glob.ID())
	go func() { p.done <- p.input.Run(ctx, checkpointData, w.batches) }()
}

func statInode(path string) (uint64, error) {
	var st syscall.Stat_t
	err := syscall.Stat(path, &st)
	return st.Ino, err
}

// savedPosition is a file position from one of the initial checkpoints.
type savedPosition struct {
	path string // path of the log that owns the checkpoint
	pos  stream.Position
}

// belongsToOtherLog reports whether the file m appears in the checkpoint of another log that matches the pattern, as it
// does after that log has been renamed.
func (w *globRunner) belongsToOtherLog(m globMatch) bool {
	if w.savedPositions == nil {
		w.savedPositions = map[uint64][]savedPosition{}
		for id, b := range w.checkpoints {
			path := w.matchingPath(id)
			if path == "" {
				continue
			}
			k, err := stream.DecodeCheckpoint(b)
			if err != nil {
				continue
			}
			for _, p := range k.Files {
				w.savedPositions[p.Ino] = append(w.savedPositions[p.Ino], savedPosition{path, p})
			}
		}
	}
	return slices.ContainsFunc(w.savedPositions[m.ino], func(k savedPosition) bool {
		return k.path != m.path && w.checkpoints["file:"+k.path] != nil && w.hasPosition(m.path, k.pos)
	})
}

// hasPosition reports whether the saved read position p belongs to the file at path.
func (w *globRunner) hasPosition(path string, p stream.Position) bool {
	s, err := newOpenFile(path)
	if err != nil {
		return false
	}
	defer s.close()
	return s.hasPosition(p)
}

// checkpointAfterRename returns a checkpoint at the offset where reading stopped while the file had another name. It
// returns nil if the file has not been read before.
func (w *globRunner) checkpointAfterRename(m globMatch) []byte {
	pos, ok := w.finalPositions[m.ino]
	if !ok {
		return nil
	}
	delete(w.finalPositions, m.ino)
	if !w.hasPosition(m.path, pos) {
		return nil // the inode has been reused by another file
	}
	return stream.Checkpoint{Time: time.Now().UnixMicro(), Files: []stream.Position{pos}}.Encode()
}

// forgetFile stops following a file and makes the consumer delete its checkpoint. It returns false when ctx is done.
func (w *globRunner) forgetFile(p *globFile, out chan<- stream.Batch) bool {
	if !w.stopFile(p, out) {
		return false
	}
	w.opts.Log.Info("log file deleted; no longer following it", "input", p.input.ID(), "of", w.glob.ID())
	return stream.Send(w.ctx, out, stream.Batch{Input: p.input.ID(), Parent: w.glob.ID(), ReadTime: time.Now()})
}

// stopFile stops following a file and waits for its goroutine. It returns false when ctx is done.
func (w *globRunner) stopFile(p *globFile, out chan<- stream.Batch) bool {
	p.cancel()
	for waiting := true; waiting; { // forward any batches that are still in flight
		select {
		case b := <-w.batches:
			if !w.forward(b, out) {
				return false
			}
		case pos := <-w.closedFiles:
			w.recordFinalPosition(pos)
		case err := <-p.done:
			p.done <- err
			waiting = false
		}
	}
	w.removeFile(p)
	return true
}

func (w *globRunner) removeFile(p *globFile) {
	p.cancel()
	if m, err := stream.DecodeCheckpoint(p.checkpoint); err == nil {
		for _, f := range m.Files { // the file may still exist under another name
			w.recordFinalPosition(f)
		}
	}
	w.glob.mu.Lock()
	delete(w.glob.files, p.path)
	w.glob.mu.Unlock()
}
