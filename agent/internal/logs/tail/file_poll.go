package tail

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"syscall"
	"time"
)

// errMoving means that files are being renamed right now. The next look may see them whole.
var errMoving = errors.New("files are being rotated")

// look checks whether the path still names the current file, and if not, adds the files since then to those being read. switched
// says that there is more to read.
func (fo *follower) look() (switched bool, err error) {
	for range 10 {
		began := time.Now()
		if switched, err = fo.lookOnce(began); err == nil {
			fo.seen = began
		}
		if err != errMoving {
			return switched, err
		}
	}
	return false, nil // the last rename will wake us
}

func (fo *follower) lookOnce(now time.Time) (switched bool, err error) {
	fi, err := os.Stat(fo.path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return fo.lookAside(now)
	}
	if err != nil {
		return false, permissionHint(fo.path, err)
	}
	fo.absent = false
	if fo.stillReads(fi.Sys().(*syscall.Stat_t)) {
		return false, nil
	}
	next, err := newSource(fo.path)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return false, errMoving // rotated again just now
		}
		return false, err
	}
	fo.pause()
	nextIno := next.ino
	skip := fo.inos()
	if skip[nextIno] { // moved back just now
		next.close()
		return false, errMoving
	}
	skip[nextIno] = true
	between := fo.rotatedSince(skip)
	fo.pause()
	first := len(fo.srcs) == 0 && fo.since.IsZero()
	if first && fo.fresh {
		if err := next.back(fo.opts.Back); err != nil {
			next.close()
			return false, err
		}
	}
	fo.readOn(next) // if it was moved back
	if len(next.head) == 0 {
		// Made by logrotate, but the writer is still on the old file. And a file without content could not be known again.
		next.close()
		if first {
			fo.since, fo.fresh = now, false
		}
		next = nil
	}
	// If the log was rotated again since next was opened, between may have what is newer than next.
	if now, err := inodeAt(fo.path); err != nil || now != nextIno {
		if next != nil {
			next.close()
		}
		return false, errMoving
	}
	return fo.follow(between, next)
}

// lookAside looks for rotated files while there is no file at the path.
func (fo *follower) lookAside(now time.Time) (switched bool, err error) {
	fo.fresh, fo.absent = false, true
	if len(fo.srcs) == 0 {
		if fo.since.IsZero() { // the next file may be rotated away before it is seen
			fo.since = now
		}
		if switched, err = fo.follow(fo.rotatedSince(nil), nil); !switched && err == nil {
			fo.wait()
		}
		return switched, err
	}
	fo.board.update(func(s *Status) { s.Detail = "the file was moved away; waiting for " + fo.path + " to appear" })
	// The log may have been rotated more than once. It may take hours until the next line makes the file again.
	return fo.follow(fo.rotatedSince(fo.inos()), nil)
}

// stillReads says whether the file at the path is being read already. An old file that was moved back becomes the current one.
func (fo *follower) stillReads(at *syscall.Stat_t) bool {
	for i, s := range fo.srcs {
		if at.Ino != s.ino || uint64(at.Dev) != s.dev {
			continue
		}
		if i < len(fo.srcs)-1 {
			for _, o := range fo.srcs[i+1:] {
				o.moved, o.ended = time.Now(), false
			}
			fo.srcs = append(append(fo.srcs[:i:i], fo.srcs[i+1:]...), s)
			s.moved, fo.news = time.Time{}, true
		}
		return true
	}
	return false
}

// inos are the inodes of the files being read.
func (fo *follower) inos() map[uint64]bool {
	m := map[uint64]bool{}
	for _, s := range fo.srcs {
		m[s.ino] = true
	}
	return m
}

// rotatedSince returns the files that were rotated after the ones being read, or since the checkpoint, the oldest first. It
// includes empty ones as long as somebody may still write to them.
func (fo *follower) rotatedSince(skip map[uint64]bool) []rotated {
	quiet := time.Now().Add(-fo.opts.Linger)
	list := listRotated(placesOf(fo.path), false)
	if n := len(fo.srcs); n > 0 {
		newer, later := newerThan(list, fo.srcs[n-1].ino, fo.seen), changedSince(fo.since)
		return pick(list, quiet, skip, func(r rotated) bool { return newer(r) && (fo.since.IsZero() || later(r)) })
	}
	if fo.since.IsZero() {
		return nil
	}
	return pick(list, quiet, skip, changedSince(fo.since))
}

// follow adds the files of between, and then next if it is not nil, to those being read. If it fails, it closes next.
func (fo *follower) follow(between []rotated, next *source) (switched bool, err error) {
	if next == nil { // the last one must have content to be known by; empty ones are looked for again later
		for len(between) > 0 && between[len(between)-1].size == 0 {
			between = between[:len(between)-1]
		}
		if len(between) == 0 {
			return false, nil
		}
	}
	if cut := len(between) - maxRotated; cut > 0 {
		fo.log.Warn("too many rotated files since the last checkpoint; skipping the oldest", "input", fo.id, "skipped", cut)
		between = between[cut:]
	}
	var opened []*source
	for _, r := range between {
		s, err := newSource(r.path)
		if errors.Is(err, fs.ErrNotExist) || err == nil && s.ino != r.ino { // renamed before it could be opened
			for _, o := range append(opened, next, s) {
				if o != nil {
					o.close()
				}
			}
			return false, errMoving
		}
		if err != nil {
			fo.log.Warn("cannot read a rotated file; skipping it", "input", fo.id, "error", err)
			continue
		}
		if fo.copyOfAny(s, next) { // of what is being read anyway
			s.close()
			continue
		}
		fo.readOn(s)
		_, s.moved = changed(s)
		opened = append(opened, s)
		fo.pause()
	}
	if next != nil {
		opened = append(opened, next)
	}
	if len(opened) == 0 {
		return false, nil
	}
	if fo.live {
		for _, s := range opened { // there was nothing of it when the last look began
			s.since = fo.before
		}
	}
	if n := len(fo.srcs); n > 0 {
		cur := fo.srcs[n-1]
		cur.ended = false
		switch {
		case !cur.moved.IsZero(): // a copy of what was truncated
		case fo.live:
			cur.moved = time.Now()
		default: // rotated while nobody looked, maybe long ago
			_, cur.moved = changed(cur)
		}
	}
	fo.srcs = append(fo.srcs, opened...)
	fo.fresh, fo.since = false, time.Time{}
	return true, nil
}

// copyOfAny says whether s begins like a file being read, or like next. Then it is the copy of a file that logrotate will truncate.
func (fo *follower) copyOfAny(s, next *source) bool {
	for _, o := range append(fo.srcs[:len(fo.srcs):len(fo.srcs)], next) {
		// The copy may still be short.
		if o != nil && o != s && len(s.head) > 0 && len(o.head) >= len(s.head) && bytes.HasPrefix(o.head, s.head) {
			return true
		}
	}
	return false
}

// leave remembers where the reading of a rotated file ended.
func (fo *follower) leave(s *source) {
	if len(s.head) == 0 {
		return
	}
	if len(fo.left) == maxRotated {
		fo.left = append(fo.left[:0], fo.left[1:]...)
	}
	fo.left = append(fo.left, s.position())
}

// leaveOld remembers the ends of the rotated files that are not read at the start. If one is written to later, it is read from there.
func (fo *follower) leaveOld() {
	list := pick(listRotated(placesOf(fo.path), false), time.Time{}, fo.inos(), func(r rotated) bool { return r.size > 0 })
	for _, r := range list[max(0, len(list)-maxRotated):] {
		s, err := newSource(r.path)
		if err != nil {
			continue
		}
		if s.ino == r.ino && !fo.copyOfAny(s, nil) && s.toLastLine(r.size) == nil {
			fo.leave(s)
		}
		s.close()
	}
}

// readOn moves s to where its reading, or that of what it is a copy of, ended before.
func (fo *follower) readOn(s *source) {
	for _, p := range fo.left {
		if s.isCopy(p) {
			s.pos = max(s.pos, p.Offset)
		}
	}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// truncated is called when file i was truncated. more says whether there is something to read at index i now.
func (fo *follower) truncated(i int) (more bool, err error) {
	s := fo.srcs[i]
	fo.news = true
	if i < len(fo.srcs)-1 { // rotated away and then emptied: its time is over
		fo.leave(s)
		s.close()
		fo.srcs = append(fo.srcs[:i], fo.srcs[i+1:]...)
		return true, nil
	}
	fo.log.Info("the log file was truncated; reading it from its start", "input", fo.id)
	used := map[uint64]bool{}
	for _, o := range fo.srcs {
		used[o.ino] = true
	}
	p := s.position()
	s.close()
	clear(fo.joins) // read again from there
	fo.srcs = fo.srcs[:i]
	fo.pause()
	if rest := findCopy(placesOf(fo.path), p, used); rest != nil {
		rest.pos, rest.moved = p.Offset, time.Unix(0, 0) // nobody writes to a copy
		fo.srcs = append(fo.srcs, rest)
	} else if i == 0 {
		fo.since = fo.before
		if fo.seen.Before(fo.since) {
			fo.since = fo.seen
		}
	}
	return len(fo.srcs) > i, nil // look opens the rest
}
