package main

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/scripts/loggen/traffic"
)

// figures are what a build did to the hosts of one kind, or to all, in one log.
type figures struct {
	honest, attackers int    // hosts
	blocked           int    // honest hosts
	late              [3]int // honest messages that came later at all, by lateHours[1] or more, by lateHours[2] or more
	logins            int    // of honest hosts, that were shut out
	missed            int    // attackers
	came              int    // offences
	let               []int  // for each attacker, offences before its first block
}

var lateHours = [3]int{0, 4, 24}

func (f *figures) add(o figures) {
	f.honest, f.attackers, f.blocked, f.missed = f.honest+o.honest, f.attackers+o.attackers, f.blocked+o.blocked, f.missed+o.missed
	f.logins, f.came, f.let = f.logins+o.logins, f.came+o.came, append(f.let, o.let...)
	for i, n := range o.late {
		f.late[i] += n
	}
}

// through is the median of the offences that attackers could commit before they were blocked. Who never was has committed all.
func (f figures) through() float64 {
	if len(f.let) == 0 {
		return 0
	}
	s := slices.Sorted(slices.Values(f.let))
	return float64(s[(len(s)-1)/2]+s[len(s)/2]) / 2
}

// measure compares what a build did with the truth, for each kind of host, from some day on.
func measure(hosts []traffic.Host, out *outcome, from int) map[string]figures {
	after := map[netip.Prefix]traffic.Host{}
	for _, h := range out.log.Truth.Hosts {
		after[h.Prefix] = h
	}
	kinds := map[string]figures{}
	for _, h := range hosts {
		f := kinds[h.Role]
		f.add(judge(h, after[h.Prefix], out.blocks, from))
		kinds[h.Role] = f
	}
	return kinds
}

// judge is what became of one host, which did what after says behind these blocks.
func judge(h, after traffic.Host, blocks []blocked, from int) figures {
	own, begin := blocksOf(h, blocks), from*86400
	counts := func(at int) bool { return at >= begin }
	if h.Attacker {
		return figures{attackers: 1, missed: 1 - min(1, len(own)), came: count(after.Offences, func(o traffic.Offence) bool { return counts(o.At) }), let: []int{before(after.Offences, own)}}
	}
	f := figures{honest: 1, blocked: min(1, len(since(own, from))), logins: count(h.Logins, counts) - count(after.Logins, counts)}
	for _, m := range after.Late {
		for i, hours := range lateHours {
			if m.By >= hours*3600 && counts(m.At) {
				f.late[i]++
			}
		}
	}
	return f
}

func count[T any](list []T, counts func(T) bool) (n int) {
	for _, x := range list {
		if counts(x) {
			n++
		}
	}
	return n
}

// since are the blocks made from some day on.
func since(blocks []blocked, day int) []blocked {
	return slices.DeleteFunc(slices.Clone(blocks), func(b blocked) bool { return b.At.Before(moment(day * 86400)) })
}

// blocksOf are the blocks that close a port which the host uses: who only logs in does not notice that port 25 is closed.
func blocksOf(h traffic.Host, blocks []blocked) []blocked {
	var own []blocked
	for _, b := range blocks {
		if b.Prefix.Overlaps(h.Prefix) && (b.Scope == "all" || !onlyLogsIn(h)) {
			own = append(own, b)
		}
	}
	return own
}

func onlyLogsIn(h traffic.Host) bool {
	if h.Attacker {
		return len(h.Offences) > 0 && !h.UsesMX
	}
	return len(h.Logins) > 0 && len(h.Messages) == 0 // an infected PC in an office may be blocked on port 25
}

// before is how many of the offences came before the first block.
func before(offences []traffic.Offence, blocks []blocked) int {
	n := 0
	for _, o := range offences {
		if !slices.ContainsFunc(blocks, func(b blocked) bool { return b.At.Before(moment(o.At)) }) {
			n++
		}
	}
	return n
}

func moment(seconds int) time.Time { return traffic.Start.Add(time.Duration(seconds) * time.Second) }
