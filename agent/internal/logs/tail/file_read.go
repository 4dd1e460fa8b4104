package tail

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// drainAll reads every file to its end, the oldest first. It gives up rotated ones that have been quiet for Linger.
func (fo *follower) drainAll(ctx context.Context) error {
	for i := 0; i < len(fo.srcs); i++ {
		s := fo.srcs[i]
		if len(s.head) == 0 && i < len(fo.srcs)-1 { // it was empty when it was found: it may turn out to be a copy
			var err error
			if s.head, err = readHead(s.f); err != nil {
				return fmt.Errorf("read %s: %w", fo.path, err)
			}
			if fo.copyOfAny(s, nil) {
				s.close()
				fo.srcs = append(fo.srcs[:i], fo.srcs[i+1:]...)
				fo.news = true
				i--
				continue
			}
		}
		giveUp := i < len(fo.srcs)-1 && !s.moved.IsZero() && time.Since(later(s.moved, s.grew)) > fo.opts.Linger // before the last read
		from := s.readOffset()
		cut, err := fo.drain(ctx, s)
		if err != nil {
			return err
		}
		if cut {
			more, err := fo.truncated(i)
			if err != nil {
				return err
			}
			if more {
				i--
			}
			continue
		}
		if !giveUp || s.readOffset() != from {
			continue
		}
		if len(s.part) > 0 { // the last line has no newline, and nobody will write one
			size := int64(len(s.part)) + s.skip
			if err := fo.add(ctx, s, s.part, size); err != nil {
				return err
			}
		}
		fo.leave(s)
		if fo.opts.left != nil && len(s.head) > 0 {
			fo.opts.left(s.position())
		}
		s.close()
		fo.srcs = append(fo.srcs[:i], fo.srcs[i+1:]...)
		fo.news = true
		i--
	}
	return nil
}

// chunks has the buffers for reading. Of thousands of files only few are read at a time.
var chunks = sync.Pool{New: func() any { b := make([]byte, 256<<10); return &b }}

// drain reads s up to its present size. truncated says that s must be read from its start.
func (fo *follower) drain(ctx context.Context, s *source) (truncated bool, err error) {
	defer func() {
		if err == nil {
			s.ended = true
		}
	}()
	chunk := fo.chunk
	if chunk == nil {
		lent := chunks.Get().(*[]byte)
		defer chunks.Put(lent)
		chunk = *lent
	}
	limit := int64(-1)
	since, began := s.since, time.Now()
	for {
		fo.pause()
		n, err := s.f.ReadAt(chunk, s.readOffset())
		if err != nil && err != io.EOF {
			return false, fmt.Errorf("read %s: %w", fo.path, err)
		}
		state, size, err := s.check(n)
		if err != nil {
			return false, fmt.Errorf("read %s: %w", fo.path, err)
		}
		if state == another {
			return true, nil
		}
		if limit < 0 {
			limit = size
		}
		if n > 0 && s.ended && !s.moved.IsZero() && len(fo.srcs) < 16 {
			s.grew = time.Now()
		}
		fo.zones.arrive(since, time.Now(), chunk[:n])
		if err := fo.feed(ctx, s, chunk[:n]); err != nil {
			return false, err
		}
		if state == shrunk {
			return true, nil
		}
		if n == 0 || s.readOffset() >= limit {
			s.since = began // what is not read yet was written later
			return false, nil
		}
	}
}

// feed adds the lines of b, which follows what was read of s before.
func (fo *follower) feed(ctx context.Context, s *source, b []byte) error {
	for len(b) > 0 {
		before := s.pos
		b = s.skipNULs(b)
		if s.pos != before {
			fo.news = true
			if len(b) == 0 {
				return nil
			}
		}
		line, rest, size, ok := s.next(b)
		if !ok {
			return nil
		}
		if err := fo.add(ctx, s, line, size); err != nil {
			return err
		}
		b = rest
	}
	return nil
}

// maxAhead bounds the bytes that are read again after a crash because a line in pieces was not finished.
const maxAhead = 1 << 20

// add puts a line into the batch, and moves s behind it.
func (fo *follower) add(ctx context.Context, s *source, line []byte, size int64) error {
	if n := len(line); n > 0 && line[n-1] == '\r' {
		line = line[:n-1]
	}
	wrap := s.wrapping()
	if wrap == bare {
		zone := fo.zones.of(line)
		if !fo.after.IsZero() && fo.old(line, zone) {
			s.done(size)
			fo.news = true
			return nil
		}
		return fo.put(ctx, s, line, size, zone)
	}
	w, ok := wrap.open(line)
	if !ok { // the line was cut, and what follows may be its rest
		for _, stream := range []string{"stdout", "stderr"} {
			fo.joins.lose(stream)
		}
		fo.truncs++
		s.done(size)
		fo.news = true
		return nil
	}
	text, whole := fo.joins.add(w)
	if !whole {
		if s.keep(size); !fo.joins.waits(w.at) || s.ahead > maxAhead {
			s.done(0)
		}
		return nil
	}
	text, zone := fo.zones.inner(text, w.at, fo.opts.program)
	// While the other stream has an unfinished line, the checkpoint stays in front of it. So this line may be read twice after a crash.
	return fo.put(ctx, s, text, size, zone)
}

// old says whether to skip a line that is older than FileOptions.After. Lines that were just written are never skipped.
func (fo *follower) old(line []byte, zone *time.Location) bool {
	if fo.opts.Stamp != nil && fo.zones.arrived.since.IsZero() {
		if at, ok := fo.opts.Stamp(line, time.Now().In(zone)); !ok || at.Before(fo.after.Truncate(time.Second)) {
			return true
		}
	}
	fo.after = time.Time{}
	return false
}

// put adds a line to the batch. If that is full, or of another time zone, it is handed over first.
func (fo *follower) put(ctx context.Context, s *source, line []byte, size int64, zone *time.Location) error {
	if !fo.room(len(line)) || !fo.suits(zone) {
		if err := fo.flush(ctx, false); err != nil {
			return err
		}
	}
	fo.zone = zone
	if fo.pace != nil {
		if t, ok := fo.pace.when(line, zone); ok {
			if len(fo.ends) > 0 && t.Sub(fo.first) > paceSlack {
				if err := fo.flush(ctx, false); err != nil {
					return err
				}
			}
			if len(fo.ends) == 0 {
				fo.first = t
			}
		}
	}
	fo.gather.add(line)
	fo.dropped += fo.watch.line(line, time.Now())
	fo.news = true
	if fo.joins.waits(time.Time{}) {
		s.keep(size)
	} else if s.done(size) {
		fo.truncs++
	}
	return nil
}

// flush hands over the lines that were gathered and a mark behind them. end says that the end of the input was reached.
func (fo *follower) flush(ctx context.Context, end bool) error {
	now := time.Now()
	m := mark{Time: fo.seen.UnixMicro(), Zones: fo.zones.save()}
	if len(fo.srcs) == 0 {
		m.Time = fo.since.UnixMicro()
	}
	lag := int64(0)
	for _, s := range fo.srcs {
		m.Files = append(m.Files, s.position())
		if fi, err := s.f.Stat(); err == nil {
			lag += max(0, fi.Size()-s.pos)
			s.size = fi.Size()
		}
	}
	size := int64(len(fo.buf))
	lines := fo.take()
	if fo.nothing() || (len(lines) == 0 && !fo.news && (fo.caughtUp || !end)) {
		if end {
			fo.ownPace()
		}
		fo.publish(0, lag, end)
		return nil
	}
	fo.publish(0, lag+size, end) // the consumer may take its time
	b := Batch{Input: fo.id, Lines: lines, Mark: m.encode(), CaughtUp: end, Read: fo.in(now)}
	if fo.pace != nil {
		if err := fo.pace.wait(ctx, fo.id, fo.first); err != nil {
			return err
		}
	}
	if !send(ctx, fo.out, b) {
		return ctx.Err()
	}
	fo.caughtUp, fo.sent, fo.news = end, len(lines), false
	if end {
		fo.ownPace()
	}
	fo.publish(len(lines), lag, end)
	return nil
}

// nothing says that no file is being read and that there is not even an empty one at the path.
func (fo *follower) nothing() bool {
	return len(fo.srcs) == 0 && (fo.since.IsZero() || fo.absent)
}

// publish updates Status. lines is how many were handed over now, lag how many bytes are left.
func (fo *follower) publish(lines int, lag int64, end bool) {
	fo.board.update(func(s *Status) {
		s.Lag, s.Zone = lag, fo.zones.words(time.Now())
		s.Lines += uint64(lines)
		s.Truncated += fo.truncs
		s.Suppressed += fo.dropped
		fo.truncs, fo.dropped = 0, 0
		if lines > 0 {
			s.LastLine = time.Now()
		}
		if !fo.nothing() {
			s.Missing, s.Hidden = false, false
		}
		switch {
		case fo.nothing():
		case end:
			s.State, s.Detail = Following, ""
			if n := len(fo.srcs) - 1; n > 0 {
				s.Detail = "finishing " + hint.Count(n, "rotated file", "rotated files")
			}
		default:
			s.State, s.Detail = Reading, ""
		}
	})
	fo.file.mu.Lock()
	defer fo.file.mu.Unlock()
	if n := len(fo.srcs); n > 0 {
		fo.file.ino, fo.file.size = fo.srcs[n-1].ino, fo.srcs[n-1].size
	}
}
