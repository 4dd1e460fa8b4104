package main

import (
	"slices"
	"time"
)

// lockedOutTime returns the time between begin and end during which at least one of a host's blocks is in force. The
// blocks must be in chronological order. A block counts in full even if it let single connections through as trials.
func lockedOutTime(blocks []replayBlock, begin, end time.Time) time.Duration {
	var total time.Duration
	countedUntil := begin // keeps overlapping blocks from being counted twice
	for _, b := range blocks {
		from := slices.MaxFunc([]time.Time{b.At, countedUntil}, time.Time.Compare)
		until := slices.MinFunc([]time.Time{b.end(), end}, time.Time.Compare)
		if until.After(from) {
			total += until.Sub(from)
			countedUntil = until
		}
	}
	return total
}
