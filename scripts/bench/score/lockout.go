package main

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// lockedOutTime returns the time between begin and end during which at least one of a host's blocks is in force. The
// blocks must be in chronological order. Failed trials do not interrupt a lockout.
func lockedOutTime(blocks []replayBlock, begin, end time.Time) time.Duration {
	var total time.Duration
	for _, b := range blocks {
		from := slices.MaxFunc([]time.Time{b.At, begin}, time.Time.Compare)
		until := slices.MinFunc([]time.Time{b.end(), end}, time.Time.Compare)
		if until.After(from) {
			total += until.Sub(from)
			begin = until
		}
	}
	return total
}

// withoutOldProbation returns those blocks of h for which the agent of release 0.4.0 gives no trials. It gives them for
// a port 25 block of a single client whose mail was accepted on two earlier days, unless the cause is a spamtrap. Its
// replay command does not show these trials.
func withoutOldProbation(h traffic.Host, blocks []replayBlock) []replayBlock {
	source := traffic.SourcePrefix(h.Prefix.Addr())
	return slices.DeleteFunc(slices.Clone(blocks), func(b replayBlock) bool {
		isNetwork := b.Prefix.Bits() < source.Bits()
		return b.Scope == "mx" && b.Cause != "trap" && !isNetwork && earlierMailDays(h, b.At) >= 2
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
