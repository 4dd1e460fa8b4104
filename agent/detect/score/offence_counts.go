package score

import (
	"math"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// An offenceHistory records the offences of one source (an IPv4 address or an IPv6 network). The source's sourceRecord
// has only its scores. The history adds how they came about: how often each rule applied, and which names were tried.
//
// It is the basis of the evidence that operators see, and it also affects decisions. It determines which attempts are
// repeats, the cause and scope of a block, and the protocol violations that can be forgiven. Only offenders have a
// history, and a source can lose it to other offenders; see historyCache.
type offenceHistory struct {
	offenceCounts
	names nameList
	// portableNames holds the recent unknown recipients for comparison with those of peers. It is not persisted.
	portableNames sketch.Hashes64

	lastAddress uint64 // last 64 bits of the IPv6 address that offended last, if hasAddress is set
	hasAddress  bool

	hasOffsetBounce bool // greylisting has excused a bounced recipient in this period

	// These are copies from before the last offence, which rank the history for eviction.
	decayFloor  uint8 // sourceRecord.highestFloor
	isProtected bool  // see useProtected

	reviewCounts

	slot uint32 // position of the source in the sourceTable
}

// offenceCounts holds the scores of a source at the start of a period of offences, and what has happened since.
type offenceCounts struct {
	firstOffence, lastOffence uint32 // times of the first and the last offence
	initialScores             [rules.NumCategories]float32
	ruleCounts                [rules.Count]uint16
	eventCounts               [maillog.NumKinds]uint16 // zero for kinds without the trait maillog.Counted
	loginNames                uint16                   // distinct login names that failed
}

const (
	// A period of offences ends after a pause of periodGapSeconds, or when it has lasted periodSeconds. While points are
	// left, it continues for up to scoreRetentionSeconds.
	periodGapSeconds = secondsPerDay
	periodSeconds    = 7 * secondsPerDay
	// minVisiblePoints is the lowest score that is not displayed as zero.
	minVisiblePoints = 0.5
)

// startOffence prepares the source of address a for an offence that is not a log event. The caller adds the points.
func (s *Scorer) startOffence(a netip.Addr, t timing) offenderState {
	k := s.keys.sourceKey(a)
	slot, r, _ := s.sources.getOrCreate(k, t.at)
	s.rules.decay(r, t)

	hist := s.recordOffence(slot, t.at)
	hist.setOffender(a)
	return offenderState{
		sourceRecord: r,
		key:          k,
		hash:         s.keys.hash(k),
		history:      hist,
		addr:         a,
		scoreBefore:  r.highestScore(),
	}
}

// recordOffence returns the history of the source in a slot, updated for an offence at the given time. Decay must have
// been applied to the source.
func (s *Scorer) recordOffence(slot int, at uint32) *offenceHistory {
	r := s.sources.recordAt(slot)
	hist := s.sources.history(r)
	switch {
	case hist == nil:
		isFirst := r.flags&flagHadHistory == 0
		hist = s.sources.addHistory(slot, at)
		hist.isFirstPeriod = isFirst
	case at/secondsPerDay > hist.lastOffence/secondsPerDay:
		hist.startDay(r, at, &s.rules.creditDecay)
	}

	hist.firstOffence = min(hist.firstOffence, at)
	hist.lastOffence = max(hist.lastOffence, at)
	hist.rankBy(r)
	return hist
}

// startDay ages the history before the first offence of a day.
func (h *offenceHistory) startDay(r *sourceRecord, at uint32, creditDecay *decayTable) {
	days := at/secondsPerDay - h.lastOffence/secondsPerDay
	offsets := float64(h.lastingOffsets()) * creditDecay.factor(days*secondsPerDay)

	hasPaused := h.lastOffence+periodGapSeconds < at
	switch {
	case !hasPaused && !hasAge(h.firstOffence, periodSeconds, at): // the period continues
	case r.highestScore() < minVisiblePoints, hasAge(h.firstOffence, scoreRetentionSeconds, at):
		h.restart(r, at)
	default:
		h.dropDecayedRules(r)
	}
	h.setUnusedOffsets(int(offsets))
}

// restart starts a new period of offences.
func (h *offenceHistory) restart(r *sourceRecord, at uint32) {
	h.offenceCounts = offenceCounts{firstOffence: at, lastOffence: at, initialScores: r.scores}
	h.reviewCounts = reviewCounts{}
	h.hasOffsetBounce = false
	for i := range h.names.all() {
		h.names.names[i].counted = false
	}
}

// dropDecayedRules removes the penalties in the categories that have no points left. Otherwise, a spamtrap hit from
// weeks ago would determine the cause of the next block.
func (h *offenceHistory) dropDecayedRules(r *sourceRecord) {
	for rule := range rules.Count {
		def := &rules.Defaults[rule]
		// Only penalties have a cause. Forgiven violations are dropped with the penalties that they cancel.
		if def.Cause == block.NoCause && rule != rules.ViolationForgiven {
			continue
		}
		for c, points := range def.Points {
			if points != 0 && r.scores[c] < minVisiblePoints {
				h.ruleCounts[rule] = 0
			}
		}
	}
}

// setOffender records which address of the source has offended.
func (h *offenceHistory) setOffender(a netip.Addr) {
	h.lastAddress = addressKey(a).lo
	h.hasAddress = true
}

// addRule records that a rule matched the given number of times. It does nothing on a nil history.
func (h *offenceHistory) addRule(rule rules.Rule, times float64) {
	if h != nil && times > 0 {
		count := float64(h.ruleCounts[rule]) + max(1, math.Round(times))
		h.ruleCounts[rule] = uint16(min(count, math.MaxUint16))
	}
}

// addEvents records n events of kind k.
func (h *offenceHistory) addEvents(k maillog.Kind, n int) {
	if k.Has(maillog.Counted) {
		addCapped(&h.eventCounts[k], n)
	}
}

// dominantCause returns the block cause of the rule that contributed the most points to category c. The history does
// not record DNSBL points, so the caller passes them. h may be nil.
func (h *offenceHistory) dominantCause(
	defs *[rules.Count]rules.Def, c rules.Category, dnsblPoints float32,
) block.Cause {
	cause := defaultCause[c]
	maxPoints := float32(0)
	if c == rules.CategorySpam && dnsblPoints > 0 {
		cause = defs[rules.DNSBLListed].Cause
		maxPoints = dnsblPoints
	}

	if h == nil {
		return cause
	}
	if c == rules.CategoryProtocol && h.ruleCounts[rules.StormSubmission] > 0 {
		return block.Flood // any other cause would leave the stormed ports open
	}

	for rule, n := range h.ruleCounts {
		def := &defs[rule]
		if points := def.Points[c] * float32(n); points > maxPoints && def.Cause != block.NoCause {
			cause = def.Cause
			maxPoints = points
		}
	}
	return cause
}

// defaultCause is the block cause of each category for a source without an offenceHistory.
var defaultCause = [rules.NumCategories]block.Cause{
	rules.CategoryDictionary: block.Dictionary,
	rules.CategorySpam:       block.ProtocolAbuse,
	rules.CategoryProtocol:   block.ProtocolAbuse,
	rules.CategoryBruteForce: block.AuthBrute,
}
