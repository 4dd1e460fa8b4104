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

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// This file keeps the set of files that a Glob follows up to date. Each scan lists the matches of the pattern, stops
// the readers of files that are gone, and starts readers for new ones.
//
// The difficulty is to read no line twice, because one file can match under several names. With the pattern
// /var/log/mail*, the file mail.log.1 is left to the reader of mail.log. A file that is renamed from mail-a to mail-b
// is recognized by its inode, and is read from where it stopped. An excess file is a match that is not followed because
// MaxFiles has been reached.

// globMatch is a file that matches the pattern.
type globMatch struct {
	path  string
	ino   uint64 // 0 if the log has only a checkpoint, and no file at present
	mtime time.Time
}

// scan checks for files that have appeared or disappeared. It returns false when ctx is done.
func (r *globRunner) scan(ctx context.Context) bool {
	paths := r.paths()
	r.collectFinalPositions()

	present := make(map[string]bool, len(paths))
	for _, path := range paths {
		present[path] = true
	}
	if !r.forgetDeletedExcess(ctx, present) {
		return false
	}
	if !r.forgetObsolete(ctx, present) {
		return false
	}

	r.closeDormant()

	found, numRotated := r.newMatches(paths)
	if r.isFirstScan {
		found = append(found, r.missingLogs(present)...)
	}
	found, excess := r.selectFiles(found)
	r.startFiles(ctx, found)

	r.isFirstScan = false
	r.updateStatus(numRotated, excess)
	return r.sendCaughtUp(ctx)
}

// paths returns the paths of the files that currently match.
func (g *Glob) paths() []string {
	if g.opts.ListFiles != nil {
		return g.opts.ListFiles()
	}
	paths, _ := filepath.Glob(g.pattern) // Run has validated the pattern
	return paths
}

// forgetDeletedExcess deletes the checkpoints of files that were not followed and no longer exist.
// It returns false when ctx is done.
func (r *globRunner) forgetDeletedExcess(ctx context.Context, present map[string]bool) bool {
	for id := range r.excessFiles {
		if present[strings.TrimPrefix(id, fileIDPrefix)] {
			continue
		}

		hasCheckpoint := r.checkpoints[id] != nil
		delete(r.excessFiles, id)
		delete(r.dormant, strings.TrimPrefix(id, fileIDPrefix))
		delete(r.checkpoints, id)
		if hasCheckpoint && !stream.SendDeletion(ctx, r.out, id, r.ID()) {
			return false
		}
	}
	return true
}

// forgetObsolete stops following files that were deleted long ago, are no longer regular files, or turn out to be
// rotated logs. It returns false when ctx is done.
func (r *globRunner) forgetObsolete(ctx context.Context, present map[string]bool) bool {
	now := time.Now()
	for _, f := range r.followedFiles() {
		select {
		case <-f.done: // Run has returned, so the path is not a regular file
			r.stopFile(f)
			continue
		default:
		}

		if present[f.path] {
			f.missingSince = time.Time{}
		} else if f.missingSince.IsZero() {
			f.missingSince = now
		}
		if !r.isObsolete(f, now) {
			continue
		}

		r.stopFile(f)
		r.opts.File.Log.Info("log file deleted; no longer following it", "input", f.input.ID(), "of", r.ID())
		if !stream.SendDeletion(ctx, r.out, f.input.ID(), r.ID()) {
			return false
		}
	}
	return true
}

// isObsolete reports whether f need no longer be followed.
func (r *globRunner) isObsolete(f *globFile, now time.Time) bool {
	status := f.input.Status()
	if f.missingSince.IsZero() {
		// A followed file such as mail.log.1 is recognized as a rotated log only once mail.log appears. Stop following
		// it when it has been read to the end.
		return isReadToEnd(status) && r.isRotated(f.path)
	}

	idleSince := stream.Later(f.missingSince, status.LastLineAt)
	return now.Sub(idleSince) >= r.opts.ForgetAfter
}

func isReadToEnd(status stream.Status) bool {
	return status.State == stream.Following && status.Lag == 0
}

// newMatches returns the files in paths that are not followed yet, and the number of rotated files that it ignored.
func (r *globRunner) newMatches(paths []string) (found []globMatch, ignored int) {
	directInodes := map[uint64]bool{} // inodes of the files that match directly, not through a symlink
	isLink := map[string]bool{}
	for _, path := range paths {
		fi, err := os.Lstat(path)
		if old := r.dormant[path]; old != nil && (err != nil || !isUnchanged(old, fi)) {
			delete(r.dormant, path)
		}

		switch {
		case err != nil: // the file has just been removed
		case fi.Mode()&fs.ModeSymlink != 0:
			isLink[path] = true
		case r.dormant[path] != nil, fi.Mode().IsRegular() && !r.isRotated(path):
			directInodes[sysStat(fi).Ino] = true
		}
	}

	for _, path := range paths {
		if r.files[path] != nil || r.dormant[path] != nil {
			continue
		}
		if r.isRotated(path) {
			ignored++
			continue
		}

		fi, err := os.Stat(path)
		if err != nil || !fi.Mode().IsRegular() {
			continue
		}
		ino := sysStat(fi).Ino
		if isLink[path] && directInodes[ino] { // the target is already followed; the link may point elsewhere later
			continue
		}
		found = append(found, globMatch{path, ino, fi.ModTime()})
	}
	return found, ignored
}

// missingLogs returns the logs that have a checkpoint but no file at their path, because they were rotated while the
// agent was down.
func (r *globRunner) missingLogs(present map[string]bool) (found []globMatch) {
	now := time.Now()
	for id := range r.checkpoints {
		path := r.matchingPath(id)
		if path != "" && !present[path] && !r.isRotated(path) {
			found = append(found, globMatch{path: path, mtime: now})
		}
	}
	return found
}

// selectFiles returns the files in found that fit within MaxFiles, preferring the most recently written, and by how
// many files the limit is exceeded. It records the others as excess files, and may stop idle files to make room.
func (r *globRunner) selectFiles(found []globMatch) (chosen []globMatch, excess int) {
	excess = max(0, len(found)+len(r.files)-r.opts.MaxFiles)
	if excess == 0 {
		return found, 0
	}

	slices.SortStableFunc(found, func(a, b globMatch) int { return b.mtime.Compare(a.mtime) })
	chosen = r.makeRoom(found)
	for _, m := range found[len(chosen):] {
		r.excessFiles[fileIDPrefix+m.path] = true
	}

	if !r.warnedTooManyFiles {
		r.opts.File.Log.Warn("pattern matches too many files", "input", r.ID(), "left_out", excess,
			"limit", r.opts.MaxFiles, "hint", "narrow the pattern, or split it into several patterns")
		r.warnedTooManyFiles = true
	}
	return chosen, excess
}

// minBackfillPerFile is the least that is read of each initial file, however many there are.
const minBackfillPerFile = 16 << 20

// startFiles starts following the files in order of their paths. On the first scan, the MaxBackfill byte limit is
// divided among the files.
func (r *globRunner) startFiles(ctx context.Context, found []globMatch) {
	if len(found) == 0 {
		return
	}
	slices.SortStableFunc(found, func(a, b globMatch) int { return strings.Compare(a.path, b.path) })
	backfill := r.opts.File.MaxBackfill
	if r.isFirstScan && len(found) > 1 {
		backfill = max(backfill/int64(len(found)), minBackfillPerFile)
	}

	// Join the synchronizer under the glob's ID, so that no file reads ahead until all new files have joined.
	if synchronizer := r.opts.File.Synchronizer; synchronizer != nil {
		synchronizer.join(r.ID())
		defer synchronizer.leave(r.ID())
	}

	taken := r.inodesInUse()
	for _, m := range found {
		r.startFile(ctx, m, backfill, taken)
	}
}

// updateStatus updates the status of the glob itself. Its Detail is, for example, "3 files; 2 rotated files ignored".
func (r *globRunner) updateStatus(numRotated, excess int) {
	followed := len(r.files) + len(r.dormant)
	r.status.Update(func(s *stream.Status) {
		s.State = stream.Following
		s.Detail = hint.Count(followed, "file", "files")

		s.Missing = followed == 0
		s.HiddenByProtectHome = false
		if followed == 0 {
			s.State = stream.Waiting
			s.Detail = "waiting for a matching file"
			if home := hiddenHome(r.pattern); home != "" {
				s.Detail += ": " + ProtectHomeHint(home)
				s.HiddenByProtectHome = true
			}
		}

		if numRotated > 0 {
			s.Detail += "; " + hint.Count(numRotated, "rotated file ignored", "rotated files ignored")
		}

		s.LastError = ""
		s.ExcessFiles = excess
		if excess > 0 {
			s.LastError = hint.Text(tooManyFilesError(excess, r.opts.MaxFiles))
		}
	})
}

// isRotated reports whether path is a rotated log: either it is compressed, or a log with its original name exists.
func (r *globRunner) isRotated(path string) bool {
	if oldlogs.IsCompressed(path) {
		return true
	}

	dir, name := filepath.Split(path)
	return slices.ContainsFunc(rotatedBases(name), func(base string) bool {
		base = dir + base
		if oldlogs.IsNumberedLog(name, base) {
			return false
		}
		if r.files[base] != nil || r.checkpoints[fileIDPrefix+base] != nil {
			return true
		}
		fi, err := os.Stat(base)
		return err == nil && fi.Mode().IsRegular()
	})
}

// matchingPath returns the path in a file input's ID if it matches the pattern, and "" otherwise.
func (r *globRunner) matchingPath(id string) string {
	path, ok := strings.CutPrefix(id, fileIDPrefix)
	if !ok || IsGlob(path) || r.opts.ListFiles != nil {
		return ""
	}
	if matches, _ := filepath.Match(r.pattern, path); !matches {
		return ""
	}
	return path
}

// rotatedBases returns the possible original names of a rotated log. For example, mail.log is the original name of
// mail.log.1, mail.log-20260131, mail.1.log, mail-20260131.log, mail.log.1.old and mail.log.processed.
func rotatedBases(name string) (bases []string) {
	// addPrefixes appends each prefix of stem that is followed by a rotation suffix.
	addPrefixes := func(stem, ext string) {
		for i := 1; i < len(stem); i++ {
			if oldlogs.TrailingRotationSuffix(stem, stem[:i]) != "" {
				bases = append(bases, stem[:i]+ext)
			}
		}
	}

	addPrefixes(name, "")
	if base, _, ok := strings.Cut(name, oldlogs.ProcessedSuffix); ok {
		bases = append(bases, base)
	}
	ext := filepath.Ext(name)
	hasRealExt := strings.Trim(ext, ".0123456789") != "" // neither absent nor a number
	if hasRealExt {
		addPrefixes(strings.TrimSuffix(name, ext), ext) // logrotate's "extension" directive keeps the extension last
		addPrefixes(strings.TrimSuffix(name, ext), "")  // "addextension" appends one
	}
	return bases
}

// makeRoom returns as many of the candidate files, which are sorted newest first, as MaxFiles allows. To admit a newer
// file, it stops following an older one that has been read to the end, and keeps that file's checkpoint.
func (r *globRunner) makeRoom(found []globMatch) []globMatch {
	idle := map[*globFile]time.Time{} // modification times of the files that may be stopped
	for _, f := range r.files {
		fi, err := os.Stat(f.path)
		if err == nil && f.isIdle() {
			idle[f] = fi.ModTime()
		}
	}

	// Admit the candidates in turn. At the limit, each one displaces the idle file that was written longest ago.
	for i, match := range found {
		if len(r.files)+i < r.opts.MaxFiles {
			continue
		}

		var oldest *globFile
		for f, mtime := range idle {
			if oldest == nil || mtime.Before(idle[oldest]) {
				oldest = f
			}
		}
		if oldest == nil || !idle[oldest].Before(match.mtime) {
			return found[:i]
		}

		delete(idle, oldest)
		r.suspendFile(oldest)
	}
	return found
}

// A file is dormant if it has not been written for dormantAfter. A pattern for daily files matches ever more of them.
// They are closed if more than minOpenFiles files are followed.
const (
	dormantAfter = 7 * 24 * time.Hour
	minOpenFiles = 64
)

// closeDormant stops following dormant files. newMatches returns such a file again once it has changed.
func (r *globRunner) closeDormant() {
	for path, f := range r.files {
		if len(r.files) <= minOpenFiles {
			return
		}

		fi, err := os.Lstat(path)
		if err == nil && fi.Mode().IsRegular() && time.Since(fi.ModTime()) >= dormantAfter && f.isIdle() {
			r.suspendFile(f)
			r.dormant[path] = fi
		}
	}
}

func isUnchanged(old, current fs.FileInfo) bool {
	return os.SameFile(old, current) && old.Size() == current.Size() && old.ModTime().Equal(current.ModTime())
}

// isIdle reports whether f has been read to the end, and can be resumed from its checkpoint.
func (f *globFile) isIdle() bool {
	status := f.input.Status()
	hasNoRotatedFiles := status.Detail == "" // otherwise it says how many are still being read
	return isReadToEnd(status) && hasNoRotatedFiles && f.checkpoint != nil
}

// suspendFile stops following an idle file, and keeps its checkpoint.
func (r *globRunner) suspendFile(f *globFile) {
	r.stopFile(f)
	lines := f.input.Status().Lines
	r.status.Update(func(s *stream.Status) { s.Lines += lines }) // the total must not decrease

	id := f.input.ID()
	r.checkpoints[id] = f.checkpoint
	r.excessFiles[id] = true
}

// inodesInUse returns the inodes of the files being read. It includes the inodes currently at their paths, because a
// symlink may just have changed.
func (r *globRunner) inodesInUse() map[uint64]bool {
	inodes := map[uint64]bool{}
	for _, f := range r.files {
		for _, ino := range f.inodes {
			inodes[ino] = true
		}
		if ino, err := statInode(f.path); err == nil {
			inodes[ino] = true
		}
	}
	return inodes
}

// startFile starts following a file, unless the file is already being read under another name. taken holds the inodes
// that are being read, and startFile adds those of the new file.
func (r *globRunner) startFile(ctx context.Context, match globMatch, backfill int64, taken map[uint64]bool) {
	id := fileIDPrefix + match.path
	checkpointData := r.checkpoints[id]
	exists := match.ino != 0
	if checkpointData == nil && exists { // the name is new, but the file may be a renamed one
		if taken[match.ino] {
			return
		}
		if r.isFirstScan && r.belongsToOtherLog(match) {
			return // the follower of the other log will read this file to its end
		}
		checkpointData = r.takeFinalPosition(match)
	}

	delete(r.checkpoints, id)
	delete(r.excessFiles, id)

	opts := r.opts.File
	opts.MaxBackfill = backfill
	opts.hub = r.hub
	if r.opts.ProgramForFile != nil {
		opts.program = r.opts.ProgramForFile(match.path)
	}
	ctx, cancel := context.WithCancel(ctx)
	opts.onFileClosed = func(pos stream.Position) {
		select {
		case r.closedFiles <- pos:
		case <-ctx.Done():
		}
	}

	file := &globFile{path: match.path, input: NewFile(match.path, opts), cancel: cancel, done: make(chan struct{})}
	file.setCheckpoint(checkpointData)
	if exists {
		file.inodes = append(file.inodes, match.ino)
	}
	for _, ino := range file.inodes {
		taken[ino] = true
	}

	r.mu.Lock()
	r.files[match.path] = file
	r.mu.Unlock()

	r.opts.File.Log.Info("following", "input", id, "of", r.ID())
	go func() {
		defer close(file.done)
		_ = file.input.Run(ctx, checkpointData, r.batches) // the file's Status reports the error
	}()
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
func (r *globRunner) belongsToOtherLog(m globMatch) bool {
	if r.savedPositions == nil {
		r.savedPositions = r.indexSavedPositions()
	}
	return slices.ContainsFunc(r.savedPositions[m.ino], func(saved savedPosition) bool {
		isOtherLog := saved.path != m.path && r.checkpoints[fileIDPrefix+saved.path] != nil
		return isOtherLog && fileHasPosition(m.path, saved.pos)
	})
}

// indexSavedPositions returns the positions in the unused checkpoints of the logs that match the pattern, by inode.
func (r *globRunner) indexSavedPositions() map[uint64][]savedPosition {
	byInode := map[uint64][]savedPosition{}
	for id, data := range r.checkpoints {
		path := r.matchingPath(id)
		if path == "" {
			continue
		}
		checkpoint, _ := stream.DecodeCheckpoint(data) // an invalid one lists no files
		for _, p := range checkpoint.Files {
			byInode[p.Ino] = append(byInode[p.Ino], savedPosition{path, p})
		}
	}
	return byInode
}

// fileHasPosition reports whether the saved read position p belongs to the file at path.
func fileHasPosition(path string, p stream.Position) bool {
	f, err := newOpenFile(path)
	if err != nil {
		return false
	}
	defer f.close()
	return f.hasPosition(p)
}

// takeFinalPosition removes the position at which reading stopped while the file had another name, and returns it as a
// checkpoint. It returns nil if the file has not been read before.
func (r *globRunner) takeFinalPosition(m globMatch) []byte {
	pos, ok := r.finalPositions[m.ino]
	if !ok {
		return nil
	}

	delete(r.finalPositions, m.ino)
	if !fileHasPosition(m.path, pos) {
		return nil // the inode has been reused by another file
	}
	return stream.Checkpoint{Time: time.Now().UnixMicro(), Files: []stream.Position{pos}}.Encode()
}

// stopFile stops following a file and waits for its goroutine. A batch that the file was about to send is dropped,
// and f.checkpoint stays before its lines.
func (r *globRunner) stopFile(f *globFile) {
	f.cancel()
	<-f.done

	// The file may still exist under another name.
	r.collectFinalPositions()
	checkpoint, _ := stream.DecodeCheckpoint(f.checkpoint) // an invalid one lists no files
	for _, pos := range checkpoint.Files {
		r.recordFinalPosition(pos)
	}

	r.mu.Lock()
	delete(r.files, f.path)
	r.mu.Unlock()
}
