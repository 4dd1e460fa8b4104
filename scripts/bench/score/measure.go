package main

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// This file measures what a build's blocks did to the hosts of a synthetic log. The generator knows which hosts are
// attackers, and records their offences, which are malicious actions such as guessing a password. Times of type int are
// in seconds since the start of the log.

// stats describes how a build's blocks affected a set of hosts in one log: either all hosts, or those with one role,
// such as newsletter senders.
type stats struct {
	legitimateHosts, attackers int // numbers of legitimate hosts and of attackers

	falsePositives int           // number of legitimate hosts that were blocked
	lostLogins     int           // number of legitimate logins that a block prevented
	lockedOut      time.Duration // total time for which legitimate hosts were blocked

	// delayedMessages[i] is the number of legitimate messages that were delayed by at least delayHours[i] hours.
	delayedMessages [3]int

	missedAttackers     int   // number of attackers that were never blocked
	offences            int   // number of offences that reached the MTA
	offencesBeforeBlock []int // for each attacker, the number of offences before its first block
}

const secondsPerDay = 86400

// These are the indexes of stats.delayedMessages and delayHours.
const (
	delayedAtAll = iota
	delayedFourHours
	delayedOneDay
)

var delayHours = [3]int{delayedAtAll: 0, delayedFourHours: 4, delayedOneDay: 24}

func (s *stats) add(other stats) {
	s.legitimateHosts += other.legitimateHosts
	s.attackers += other.attackers

	s.falsePositives += other.falsePositives
	s.lostLogins += other.lostLogins
	s.lockedOut += other.lockedOut
	for i, n := range other.delayedMessages {
		s.delayedMessages[i] += n
	}

	s.missedAttackers += other.missedAttackers
	s.offences += other.offences
	s.offencesBeforeBlock = append(s.offencesBeforeBlock, other.offencesBeforeBlock...)
}

// medianOffencesBeforeBlock returns the median number of offences that attackers committed before their first block.
// For an attacker that was never blocked, all offences count.
func (s stats) medianOffencesBeforeBlock() float64 {
	n := len(s.offencesBeforeBlock)
	if n == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(s.offencesBeforeBlock))
	return float64(sorted[(n-1)/2]+sorted[n/2]) / 2
}

// measureByRole compares a build's blocks with what the hosts really are (attackers or legitimate), and returns
// statistics by host role. The log has the given number of days, and those before firstDay are ignored.
func measureByRole(hosts []traffic.Host, outcome *replayOutcome, firstDay, days int) map[string]stats {
	filtered := map[netip.Prefix]traffic.Host{}
	for _, h := range outcome.log.Truth.Hosts {
		filtered[h.Prefix] = h
	}

	byRole := map[string]stats{}
	for _, h := range hosts {
		total := byRole[h.Role]
		total.add(evaluateHost(h, filtered[h.Prefix], outcome.blocks, firstDay, days))
		byRole[h.Role] = total
	}
	return byRole
}

// evaluateHost returns the statistics for one host. unblocked is the host's activity if nothing is ever blocked, and
// filtered is its activity with the blocks in force.
func evaluateHost(unblocked, filtered traffic.Host, blocks []replayBlock, firstDay, days int) stats {
	hostBlocks := blocksAffecting(unblocked, blocks)
	begin := firstDay * secondsPerDay
	isMeasured := func(at int) bool { return at >= begin }

	if unblocked.Attacker {
		s := stats{
			attackers:           1,
			offences:            countFunc(filtered.Offences, func(o traffic.Offence) bool { return isMeasured(o.At) }),
			offencesBeforeBlock: []int{countOffencesBeforeBlock(filtered.Offences, hostBlocks)},
		}
		if len(hostBlocks) == 0 {
			s.missedAttackers = 1
		}
		return s
	}

	s := stats{legitimateHosts: 1}
	if len(blocksSince(hostBlocks, firstDay)) > 0 {
		s.falsePositives = 1
	}
	s.lostLogins = countFunc(unblocked.Logins, isMeasured) - countFunc(filtered.Logins, isMeasured)

	end := logTime(days * secondsPerDay)
	s.lockedOut = lockedOutTime(hostBlocks, logTime(begin), end)

	for _, delay := range filtered.Late { // each message would have arrived at delay.At, and was delay.By seconds late
		for i, hours := range delayHours {
			if delay.By >= hours*3600 && isMeasured(delay.At) {
				s.delayedMessages[i]++
			}
		}
	}
	return s
}

func countFunc[T any](list []T, include func(T) bool) (n int) {
	for _, x := range list {
		if include(x) {
			n++
		}
	}
	return n
}

// blocksSince returns the blocks that were made on or after the given day.
func blocksSince(blocks []replayBlock, day int) []replayBlock {
	return slices.DeleteFunc(slices.Clone(blocks), func(b replayBlock) bool {
		return b.At.Before(logTime(day * secondsPerDay))
	})
}

// blocksAffecting returns the blocks that close a port that h uses, as they apply to h. A block of port 25 does not
// affect a host that only logs in.
func blocksAffecting(h traffic.Host, blocks []replayBlock) []replayBlock {
	var hostBlocks []replayBlock
	for _, b := range blocks {
		closesUsedPort := b.Scope == "all" || !onlyLogsIn(h)
		if closesUsedPort && b.Prefix.Overlaps(h.Prefix) {
			hostBlocks = append(hostBlocks, b.forClient(traffic.SourcePrefix(h.Prefix.Addr())))
		}
	}
	return hostBlocks
}

// onlyLogsIn reports whether h uses only the IMAP and submission ports, and never port 25.
func onlyLogsIn(h traffic.Host) bool {
	if h.Attacker {
		return len(h.Offences) > 0 && !h.UsesMX
	}
	// A legitimate host that only logs in, such as an office network, is not harmed if an infected PC there gets port
	// 25 blocked.
	return len(h.Logins) > 0 && len(h.Messages) == 0
}

// countOffencesBeforeBlock returns the number of offences that precede the first block.
func countOffencesBeforeBlock(offences []traffic.Offence, blocks []replayBlock) int {
	return countFunc(offences, func(o traffic.Offence) bool {
		return !slices.ContainsFunc(blocks, func(b replayBlock) bool { return b.At.Before(logTime(o.At)) })
	})
}

func logTime(seconds int) time.Time { return traffic.Start.Add(time.Duration(seconds) * time.Second) }
