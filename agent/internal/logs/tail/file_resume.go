package tail

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"syscall"
	"time"
)

// find opens the files in which the mark has places. ok is false if it has to be tried again.
func (fo *follower) find(ctx context.Context) (ok bool, err error) {
	at, err := newSource(fo.path)
	missing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing {
		return false, err
	}
	found, lost, last := fo.openMarked(at)
	var packed []*source
	if lost > 0 || !last {
		var failed int
		if packed, failed = fo.openPacked(ctx, found); len(packed) > 0 {
			found = append(packed, found...)
			lost = fo.lostAfter(found)
		}
		lost = max(lost, failed)
	}
	if missing && len(found) == 0 && len(fo.resume) > 0 && len(fo.rotatedSince(nil)) == 0 {
		fo.wait() // the file system may not be mounted yet
		return false, nil
	}
	if lost > 0 {
		fo.tellLost(lost)
	}
	if at != nil && (len(found) == 0 || found[len(found)-1] != at) {
		if slices.Contains(found, at) {
			// A place in a rotated file was found at the path, so the order of the mark no longer holds. Read on there.
			fo.log.Warn("the log files changed order since the checkpoint", "input", fo.id)
		} else {
			at.close()
		}
	}
	for _, s := range found[:max(0, len(found)-1)] {
		_, s.moved = changed(s)
	}
	if last {
		fo.since = time.Time{}
	}
	fo.srcs, fo.resume = found, nil
	return true, nil
}

// openMarked opens the files of the mark, each at its place. at is the file at the path, or nil. lost is how many files were not
// found; last says whether the last one was.
func (fo *follower) openMarked(at *source) (found []*source, lost int, last bool) {
	places := placesOf(fo.path)
	used := map[uint64]bool{}
	var empty []*source // files that were empty when the mark was made
	for i, p := range fo.resume {
		s := fo.openPosition(p, at, places, used)
		if s == nil {
			if p.N > 0 { // from an empty one nothing is missed
				lost++
			}
			continue
		}
		s.pos = p.Offset
		used[s.ino] = true
		found = append(found, s)
		if p.N == 0 {
			empty = append(empty, s)
		}
		last = i == len(fo.resume)-1
	}
	if !last { // what came since is then looked for by its time. The inode of an empty file may be that of any other by now
		for _, s := range empty {
			s.close()
			found = slices.DeleteFunc(found, func(o *source) bool { return o == s })
		}
	}
	return found, lost, last
}

// openPosition opens the file in which p is a place: the one at the path, or a rotated one. nil if there is none.
func (fo *follower) openPosition(p position, at *source, places []place, used map[uint64]bool) *source {
	free := at != nil && !used[at.ino]
	if free && p.N > 0 && at.is(p) { // an empty file has nothing to be known by
		return at
	}
	if s := fo.findRotated(places, p, used); s != nil {
		return s
	}
	if free && p.N == headMax && at.isCopy(p) { // the same content under a new inode: restored, or edited in place
		return at
	}
	return nil
}

// changed returns when the file of s was last written, and when it was last written or renamed. A time in the future becomes now.
func changed(s *source) (mtime, ctime time.Time) {
	now := time.Now()
	fi, err := s.f.Stat()
	if err != nil {
		return now, now
	}
	mtime, ctime = fi.ModTime(), time.Unix(fi.Sys().(*syscall.Stat_t).Ctim.Unix())
	if mtime.After(now) {
		mtime = now
	}
	if ctime.After(now) {
		ctime = now
	}
	return mtime, ctime
}

// findRotated looks for the file of p beside the log by its inode, or else for a copy of it. It returns nil if there is none.
func (fo *follower) findRotated(places []place, p position, used map[uint64]bool) *source {
	s := search(places, true, func(r rotated) bool {
		// Without a hash any file that got the inode would fit, so its name must fit too.
		return r.ino == p.Ino && !used[r.ino] && (p.N > 0 || r.suffix != "")
	}, func(s *source) bool {
		// And it must be no copy of what is read elsewhere.
		return s.is(p) && (p.N > 0 || !slices.ContainsFunc(fo.resume, func(o position) bool { return o.N > 0 && s.isCopy(o) }))
	})
	if s == nil {
		s = findCopy(places, p, used)
	}
	return s
}

// findCopy looks for the copy that logrotate made before it truncated the file of p: one that begins like it and is not shorter
// than p. It returns nil if there is none.
func findCopy(places []place, p position, used map[uint64]bool) *source {
	if p.Offset == 0 || p.N == 0 {
		return nil
	}
	return search(places, false, func(r rotated) bool { return !used[r.ino] && r.size >= p.Offset },
		func(s *source) bool { return s.isCopy(p) })
}

// search opens the first file beside the log for which may, and then fits, returns true.
func search(places []place, all bool, may func(rotated) bool, fits func(*source) bool) *source {
	for range 10 {
		moving := false
		for _, r := range listRotated(places, all) {
			if !may(r) {
				continue
			}
			s, err := newSource(r.path)
			if err != nil {
				moving = moving || errors.Is(err, fs.ErrNotExist)
				continue
			}
			if fits(s) {
				return s
			}
			moving = moving || s.ino != r.ino
			s.close()
		}
		if !moving { // nothing was renamed before it could be opened
			break
		}
	}
	return nil
}
