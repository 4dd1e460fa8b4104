package discover

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

// This file decides which logs an Auto input follows after a search, and where it starts to read the new ones.

// updateFollowedLogs follows the logs that a search has found, and stops following those that are no longer needed. A
// log is busy if it has had lines since busySince. The result reports whether a found log must wait for another to end.
func (a *Auto) updateFollowedLogs(ctx context.Context, found Result, busySince time.Time) (isWaiting bool) {
	wanted := a.withoutRepeats(found.Inputs, busySince)
	isWaiting = len(wanted) < len(found.Inputs)

	var kept, removed, notFound []*autoFollowedLog
	for _, f := range a.followed {
		if i := slices.IndexFunc(wanted, f.follows); i >= 0 {
			f.log = wanted[i]
			kept = append(kept, f)
			continue
		}

		notFound = append(notFound, f)
		if a.isStillNeeded(f, wanted, busySince) {
			kept = append(kept, f)
		} else {
			removed = append(removed, f)
		}
	}
	added := slices.DeleteFunc(wanted, a.isFollowed)
	if len(removed) == 0 && len(added) == 0 {
		return isWaiting
	}

	// Stop the old logs first, so that the new ones start at the time of the last line.
	for _, f := range removed {
		f.cancel()
		<-f.done
	}
	for _, log := range added {
		f := a.newFollowedLog(log, a.startTime(log, notFound))
		a.startFollowing(ctx, f)
		kept = append(kept, f)
	}

	a.mu.Lock()
	a.followed = kept
	a.mu.Unlock()

	a.opts.OnChange(found)
	return isWaiting
}

func (a *Auto) isFollowed(log Log) bool {
	return slices.ContainsFunc(a.followed, func(f *autoFollowedLog) bool { return f.follows(log) })
}

// withoutRepeats returns the found logs, except the new ones that may repeat the lines of a log that is still needed.
func (a *Auto) withoutRepeats(found []Log, busySince time.Time) []Log {
	wanted := slices.DeleteFunc(slices.Clone(found), func(log Log) bool {
		return !a.isFollowed(log) && slices.ContainsFunc(a.followed, func(f *autoFollowedLog) bool {
			isFound := slices.ContainsFunc(found, f.follows)
			return !isFound && a.isStillNeeded(f, found, busySince) && f.log.mayShareLines(log)
		})
	})
	if len(wanted) == len(found) {
		return wanted
	}
	return a.withoutRepeats(wanted, busySince) // the logs that the omitted ones would replace are needed too
}

// isStillNeeded reports whether f must be followed although it is not among the wanted logs. A search can miss a
// correct log, for example one that is empty after its rotation.
func (a *Auto) isStillNeeded(f *autoFollowedLog, wanted []Log, busySince time.Time) bool {
	switch {
	case slices.ContainsFunc(wanted, f.isContinuedBy):
		return false
	case f.lastLineAt.After(busySince):
		return true
	case slices.ContainsFunc(wanted, f.log.sharesServer): // the log has moved
		return false
	}
	return a.lastLineAt.After(busySince)
}

// isContinuedBy reports whether a log takes over from f without losing or repeating a line.
func (f *autoFollowedLog) isContinuedBy(log Log) bool {
	if slices.Contains(log.Copies, f.log.File) || slices.Contains(log.replaces, f.log.File) {
		return true
	}

	// The journal resumes at its checkpoint, but syslog's files cannot take over from it at an exact line.
	returnsToFiles := len(f.log.Copies) > 0 && len(log.Copies) == 0
	return log.Name() == f.input.ID() && !returnsToFiles
}

// sharesServer reports whether both logs were selected for the same mail server.
func (l Log) sharesServer(other Log) bool {
	return slices.ContainsFunc(l.servers, func(server int) bool { return slices.Contains(other.servers, server) })
}

// mayShareLines reports whether a new line of l may also be written to another log.
func (l Log) mayShareLines(other Log) bool {
	switch {
	case l.isExclusive || other.isExclusive:
		return false
	case l.File == "" || other.File == "" || slices.Contains(l.replaces, other.File):
		return true
	}

	sample, otherSample := sampleLog(l.File), sampleLog(other.File)
	for server := range otherSample.lastMessages {
		if sample.sharesLines(otherSample, server) {
			return true
		}
	}
	return false
}

// startTime returns the time from which a new log is read if it has no checkpoint. A log that has moved starts where
// its predecessors ended, and any other log at the time that the followed ones have reached.
func (a *Auto) startTime(log Log, notFound []*autoFollowedLog) time.Time {
	var end time.Time
	for _, f := range notFound {
		if f.log.sharesServer(log) {
			end = stream.Later(end, f.lastLineAt)
		}
	}
	if end.IsZero() {
		return a.lastLineAt
	}

	// The new log may begin with a copy of the old one, and many timestamps have no fraction.
	return end.Truncate(time.Second).Add(time.Second)
}

// replacedCheckpoints returns the input IDs of the checkpoints of the files that a log replaces.
func (a *Auto) replacedCheckpoints(log Log) (ids []string) {
	for id := range a.checkpoints {
		isOfFile := func(path string) bool {
			matches, _ := filepath.Match(fileID(path), id)
			return matches
		}
		if slices.ContainsFunc(log.replaces, isOfFile) {
			ids = append(ids, id)
		}
	}
	return ids
}

// hasOutdatedCheckpoint reports whether the lines after a file's checkpoint were read from a file that it replaces.
func (a *Auto) hasOutdatedCheckpoint(log Log) bool {
	own, err := stream.DecodeCheckpoint(a.checkpoints[log.Name()])
	if err != nil || log.File == "" {
		return false
	}

	return slices.ContainsFunc(a.replacedCheckpoints(log), func(id string) bool {
		other, _ := stream.DecodeCheckpoint(a.checkpoints[id])
		return other.Timestamp().Sub(own.Timestamp()) > maxCopyDelay
	})
}

// deleteReplacedCheckpoints deletes the checkpoints of the files whose lines are now read from another log. If such a
// file is selected again, it must not resume where it was last read. The result is false when ctx is done.
func (a *Auto) deleteReplacedCheckpoints(ctx context.Context, out chan<- stream.Batch) bool {
	for _, f := range a.followed {
		for _, id := range a.replacedCheckpoints(f.log) {
			delete(a.checkpoints, id)
			if !stream.SendDeletion(ctx, out, id, "") {
				return false
			}
		}
	}
	return true
}
