package main

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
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

// withoutOldProbation returns the blocks of h, except those for which release 0.4.0 gives trials (probation). A trial
// lets a blocked client connect and may end its block, but that release's replay command does not show it, so these
// blocks would seem longer than they are.
//
// That release gives trials for a port 25 block of a single client whose mail was accepted on two earlier days, unless
// the cause is a spamtrap.
func withoutOldProbation(h traffic.Host, blocks []replayBlock) []replayBlock {
	source := traffic.SourcePrefix(h.Prefix.Addr())
	return slices.DeleteFunc(slices.Clone(blocks), func(b replayBlock) bool {
		isNetwork := b.Prefix.Bits() < source.Bits()
		isPort25Only := b.Scope == "mx"
		return isPort25Only && b.Cause != "trap" && !isNetwork && earlierMailDays(h, b.At) >= 2
	})
}

// earlierMailDays returns the number of days before that of at on which a message of h was accepted.
func earlierMailDays(h traffic.Host, at time.Time) int {
	today := int(at.Sub(traffic.Start).Seconds()) / secondsPerDay
	days := map[int]bool{}
	for _, seconds := range h.Messages {
		if day := seconds / secondsPerDay; day < today {
			days[day] = true
		}
	}
	return len(days)
}
