package main

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// stats describes how a build's blocks affected a set of hosts in one log: either all hosts, or those with one role,
// such as newsletter senders.
type stats struct {
	legitimateHosts, attackers int // numbers of legitimate hosts and of attackers
	falsePositives             int // number of legitimate hosts that were blocked
	// lockedOut is the total time for which legitimate hosts were blocked. lockedOutWithoutOldProbation omits the
	// blocks for which release 0.4.0 gives trials.
	lockedOut, lockedOutWithoutOldProbation time.Duration
	// delayedMessages[i] is the number of legitimate messages that were delayed by at least delayHours[i] hours.
	delayedMessages     [3]int
	lostLogins          int   // number of legitimate logins that a block prevented
	missedAttackers     int   // number of attackers that were never blocked
	offences            int   // number of offences that reached the MTA
	offencesBeforeBlock []int // for each attacker, the number of offences before its first block
}

const secondsPerDay = 86400

var delayHours = [3]int{0, 4, 24}

func (s *stats) add(o stats) {
	s.legitimateHosts = s.legitimateHosts + o.legitimateHosts
	s.attackers = s.attackers + o.attackers
	s.falsePositives = s.falsePositives + o.falsePositives
	s.missedAttackers = s.missedAttackers + o.missedAttackers
	s.lostLogins, s.offences, s.offencesBeforeBlock = s.lostLogins+o.lostLogins, s.offences+o.offences, append(s.offencesBeforeBlock, o.offencesBeforeBlock...)
	s.lockedOut += o.lockedOut
	s.lockedOutWithoutOldProbation += o.lockedOutWithoutOldProbation
	for i, n := range o.delayedMessages {
		s.delayedMessages[i] += n
	}
}

// medianOffencesBeforeBlock returns the median number of offences that attackers committed before their first block.
// For an attacker that was never blocked, all offences count.
func (f stats) medianOffencesBeforeBlock() float64 {
	if len(f.offencesBeforeBlock) == 0 {
		return 0
	}
	s := slices.Sorted(slices.Values(f.offencesBeforeBlock))
	return float64(s[(len(s)-1)/2]+s[len(s)/2]) / 2
}

// measureByRole compares a build's blocks with what the hosts really are (attackers or legitimate), and returns
// statistics by host role. Days before the day number from are ignored, and the log has the given number of days.
func measureByRole(hosts []traffic.Host, out *replayOutcome, from, days int) map[string]stats {
	after := map[netip.Prefix]traffic.Host{}
	for _, h := range out.log.Truth.Hosts {
		after[h.Prefix] = h
	}
	byRole := map[string]stats{}
	for _, h := range hosts {
		f := byRole[h.Role]
		f.add(evaluateHost(h, after[h.Prefix], out.blocks, from, days))
		byRole[h.Role] = f
	}
	return byRole
}

// evaluateHost returns the statistics for one host. It compares the host's activity without blocks (parameter h) with
// its activity when the blocks are in force (parameter after).
func evaluateHost(h, after traffic.Host, blocks []replayBlock, from, days int) stats {
	hostBlocks := blocksAffecting(h, blocks)
	begin := from * secondsPerDay
	include := func(at int) bool { return at >= begin }
	if h.Attacker {
		return stats{
			attackers:           1,
			missedAttackers:     1 - min(1, len(hostBlocks)),
			offences:            countFunc(after.Offences, func(o traffic.Offence) bool { return include(o.At) }),
			offencesBeforeBlock: []int{countOffencesBeforeBlock(after.Offences, hostBlocks)},
		}
	}
	f := stats{
		legitimateHosts: 1,
		falsePositives:  min(1, len(blocksSince(hostBlocks, from))),
		lostLogins:      countFunc(h.Logins, include) - countFunc(after.Logins, include),
	}
	end := logTime(days * secondsPerDay)
	f.lockedOut = lockedOutTime(hostBlocks, logTime(begin), end)
	f.lockedOutWithoutOldProbation = lockedOutTime(withoutOldProbation(after, hostBlocks), logTime(begin), end)
	for _, m := range after.Late {
		for i, hours := range delayHours {
			if m.By >= hours*3600 && include(m.At) {
				f.delayedMessages[i]++
			}
		}
	}
	return f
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
		if b.Prefix.Overlaps(h.Prefix) && (b.Scope == "all" || !onlyLogsIn(h)) {
			hostBlocks = append(hostBlocks, b.forClient(traffic.SourcePrefix(h.Prefix.Addr())))
		}
	}
	return hostBlocks
}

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
	n := 0
	for _, o := range offences {
		if !slices.ContainsFunc(blocks, func(b replayBlock) bool { return b.At.Before(logTime(o.At)) }) {
			n++
		}
	}
	return n
}

func logTime(seconds int) time.Time { return traffic.Start.Add(time.Duration(seconds) * time.Second) }
