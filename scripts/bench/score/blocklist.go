package main

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// A blocklist plays the part of the agent's packet filter while a synthetic log is regenerated. It is built from the
// blocks that the agent's replay command reported in the previous round, and implements traffic.TrialFirewall.
//
// It admits the connections that no block covers, and those that begin during a trial, which is a period in which the
// agent lets a blocked client connect. The output of replay does not identify connections, so a trial also admits
// parallel ones that the agent would drop.
type blocklist struct {
	blocks   map[netip.Prefix][]replayBlock // by source prefix (see traffic.SourcePrefix)
	attempts []blockedAttempt               // in chronological order

	// lastTrial holds the start of the latest connection that a trial has admitted, by source prefix.
	lastTrial map[netip.Prefix]time.Time
}

// A blockedAttempt is a connection attempt of a blocked client.
type blockedAttempt struct {
	addr    netip.Addr
	login   bool // whether it is to an IMAP or submission port
	at      time.Time
	isTrial bool // whether a trial admitted it
}

func newBlocklist(hosts []traffic.Host, blocks []replayBlock) *blocklist {
	l := &blocklist{blocks: map[netip.Prefix][]replayBlock{}, lastTrial: map[netip.Prefix]time.Time{}}
	for _, h := range hosts {
		source := traffic.SourcePrefix(h.Prefix.Addr())
		for _, b := range blocks {
			if b.Prefix.Overlaps(h.Prefix) {
				l.blocks[source] = append(l.blocks[source], b.forClient(source))
			}
		}
	}
	return l
}

// loggedTime returns the timestamp of a line that is logged at the given offset from the start of the log.
func loggedTime(offset time.Duration) time.Time {
	return traffic.Start.Add(offset).Truncate(time.Microsecond)
}

// lastOffset returns the latest offset from the start of the log that has the timestamp t. Offsets have nanoseconds,
// but timestamps only microseconds.
func lastOffset(t time.Time) time.Duration {
	return t.Sub(traffic.Start) + time.Microsecond - 1
}

// blocksAt returns the blocks that apply to a connection at the given time. A block does not yet apply to the line that
// causes it, and still applies to the line that lifts it, so that both are logged as they were in the previous round.
func (l *blocklist) blocksAt(a netip.Addr, login bool, at time.Time) []replayBlock {
	var blocks []replayBlock
	for _, b := range l.blocks[traffic.SourcePrefix(a)] {
		isInForce := at.After(b.At) && !at.After(b.end())
		if isInForce && b.covers(a, login) {
			blocks = append(blocks, b)
		}
	}
	return blocks
}

// IsBlocked implements traffic.TrialFirewall.
func (l *blocklist) IsBlocked(a netip.Addr, login bool, at time.Duration) bool {
	return len(l.blocksAt(a, login, loggedTime(at))) > 0
}

// Enter reports whether a connection that begins at the offset now is admitted. It records those of blocked clients.
func (l *blocklist) Enter(a netip.Addr, login bool, now time.Duration) bool {
	at := loggedTime(now)
	blocks := l.blocksAt(a, login, at)
	if len(blocks) == 0 {
		return true
	}

	source := traffic.SourcePrefix(a)
	isTrial := slices.ContainsFunc(blocks, func(b replayBlock) bool { return trialAdmits(b, at, l.lastTrial[source]) })
	if isTrial {
		l.lastTrial[source] = at
	}
	l.attempts = append(l.attempts, blockedAttempt{addr: a, login: login, at: at, isTrial: isTrial})
	return isTrial
}

// trialAdmits reports whether a trial of b admits a connection that begins at the given time. lastAdmitted is the start
// of the client's previous trial connection.
//
// A trial admits the connections within its period. If it has admitted none, it also admits the first one after it. The
// reason is that the attempt for which replay gave the trial may no longer exist, because an earlier trial has
// delivered its message. Letting the next attempt take its place saves a round of the simulation.
func trialAdmits(b replayBlock, at, lastAdmitted time.Time) bool {
	return slices.ContainsFunc(b.Trials, func(t replayTrial) bool {
		if at.Before(t.From) {
			return false
		}
		isWithinPeriod := !at.After(t.Until)
		isUnused := lastAdmitted.Before(t.From)
		return isWithinPeriod || isUnused
	})
}

// Leave returns the offset at which a new block interrupts a connection that is open between from and to. ok is false
// if no block does.
func (l *blocklist) Leave(a netip.Addr, login bool, from, to time.Duration) (cut time.Duration, ok bool) {
	cut = to
	for _, b := range l.blocks[traffic.SourcePrefix(a)] {
		isNew := !b.At.Before(loggedTime(from))
		if isNew && b.covers(a, login) {
			cut = min(cut, lastOffset(b.At))
		}
	}
	return cut, cut < to
}
