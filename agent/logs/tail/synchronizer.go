package tail

import (
	"context"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

// Synchronizer makes several files deliver their old lines in roughly chronological order, because two logs on a host
// may record the same event. Measured by line timestamps, no file gets more than about twice maxSyncSkew ahead of
// another. A file participates until its end is first reached or it cannot be read.
//
// For example, if Postfix's log has reached 10:05 and Dovecot's only 10:00, the reader of Postfix's log blocks in wait
// until the other one has reached 10:04:30.
type Synchronizer struct {
	parseTimestamp stream.TimestampFunc

	mu              sync.Mutex
	progress        map[string]time.Time // log time reached by each file, by input ID; zero if not started
	progressChanged chan struct{}        // closed when the progress of any file changes
}

// maxSyncSkew is how far the first timestamp of a batch may be ahead of the other synchronized log files. It also
// limits the time span of the lines in one batch.
const maxSyncSkew = 30 * time.Second

// NewSynchronizer returns a Synchronizer that parses line timestamps with the given function. NewFile registers each
// file that has the Synchronizer in its options. Every registered file must be run, or the others block forever.
func NewSynchronizer(parseTimestamp stream.TimestampFunc) *Synchronizer {
	return &Synchronizer{
		parseTimestamp:  parseTimestamp,
		progress:        map[string]time.Time{},
		progressChanged: make(chan struct{}),
	}
}

// join makes the other files wait for the file with the given ID.
func (s *Synchronizer) join(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.progress[id] = time.Time{}
}

// leave releases the files that wait for the file with the given ID.
func (s *Synchronizer) leave(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.progress, id)
	s.notifyLocked()
}

// notifyLocked wakes all calls of wait.
func (s *Synchronizer) notifyLocked() {
	close(s.progressChanged)
	s.progressChanged = make(chan struct{})
}

// lineTime returns the timestamp of a line, using zone if the timestamp has none. It returns false if the line has no
// timestamp or there is no other file to wait for.
func (s *Synchronizer) lineTime(line []byte, zone *time.Location) (time.Time, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.progress) < 2 {
		return time.Time{}, false
	}
	return s.parseTimestamp(line, time.Now().In(zone))
}

// wait records that the file with the given ID has reached the log timestamp t, and blocks until no other file is more
// than maxSyncSkew behind.
func (s *Synchronizer) wait(ctx context.Context, id string, t time.Time) error {
	for {
		s.mu.Lock()
		if t.After(s.progress[id]) {
			s.progress[id] = t
			s.notifyLocked()
		}
		mustWait := false
		for other, reached := range s.progress {
			if other != id && t.Sub(reached) > maxSyncSkew {
				mustWait = true
				break
			}
		}
		changed := s.progressChanged
		s.mu.Unlock()

		if !mustWait {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
