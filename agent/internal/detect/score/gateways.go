package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A gateway that passes on a dictionary attack writes the same log lines as an attacker whose spam is accepted. But the
// gateway was exempt before the attack, or has taken the place of the site's other senders. This file measures both.

// A Baseline describes the part that a source had in the site's mail at one time. It is stored in this form.
type Baseline struct {
	At           uint32
	IsExempt     bool   // as a major sender or a relay, after mail in several hours
	DirectPerDay uint32 // result of directMail for the day before At
	DirectInHour uint32 // result of directMail for the hour of At
}

// Time returns when the baseline was taken.
func (b Baseline) Time() time.Time { return timeFromUnix(b.At) }

// Baseline returns the current baseline of the source that contains a, and the sender domains of its recent mail.
func (s *Scorer) Baseline(a netip.Addr, now time.Time) (Baseline, sketch.Hashes64) {
	k := s.keys.sourceKey(a)
	at := s.clock.seconds(now)
	share := s.site.volume.shareOf(k, at)
	shared := s.site.sharedAddrAt(k, at)
	hours := max(share.activeHours, shared.countDistinct(distinctHours))

	baseline := Baseline{
		At:           at,
		IsExempt:     hours >= minMajorSenderHours && s.exemption(k, at).covers(block.ScopeMX),
		DirectPerDay: s.site.directMail(k, at-secondsPerDay, at),
		DirectInHour: s.site.directMail(k, at, at),
	}
	domains := shared.distinctValues[distinctSenders]
	return baseline, domains[currentPeriod] | domains[previousPeriod]
}

// directMail returns the messages in the hours of a period that came neither from the network of k nor from a relay,
// which may be other addresses of the same gateway.
func (site *siteProfile) directMail(k sourceKey, from, to uint32) (total uint32) {
	network := site.keys.parentNets(k)[0].prefixKey
	for hour := from / secondsPerHour; hour <= to/secondsPerHour; hour++ {
		counts := &site.volume.hours[hour%volumeHours]
		if counts.hour != hour {
			continue
		}

		direct := counts.total
		for _, c := range counts.bySource.Counters() {
			if site.keys.parentNets(c.Key)[0].prefixKey == network || site.sharedAddrAt(c.Key, to).isRelay() {
				direct -= min(direct, uint32(c.Weight))
			}
		}
		total += direct
	}
	return total
}

// DirectMail returns how many messages have bypassed a source since its baseline, within the last day, and how many
// the baseline predicts for that time.
func (s *Scorer) DirectMail(a netip.Addr, since Baseline, now time.Time) (seen, expected float64) {
	k := s.keys.sourceKey(a)
	at := s.clock.seconds(now)
	from := max(min(since.At, at), at-secondsPerDay)

	seen = float64(s.site.directMail(k, from, at))
	if from == since.At {
		seen -= float64(since.DirectInHour)
	}
	return seen, float64(since.DirectPerDay) * float64(at-from) / secondsPerDay
}
