package score

import (
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// An offenceHistory holds the scores of a source before its first offence, and the number of times each rule has
// matched since. It is the basis of the evidence, and it also affects decisions: it determines the cause and scope of a
// block, the protocol violations that can be forgiven, and the time between a failed login and the previous offence.
// Only the most recent offenders have a history, because memory is reserved for only one history per 55 tracked sources.
type offenceHistory struct {
	firstOffence, lastOffence uint32 // times of the first and the last offence
	initialScores             [numCategories]float32
	ruleCounts                [numRules]uint16
	eventCounts               [maillog.NumKinds]uint16 // zero for kinds without the trait maillog.Counted
}

// historyTTL is the number of seconds without an offence after which a source's next offence starts a new history.
const historyTTL = 86400

// addRule records that a rule matched the given number of times. It does nothing on a nil history.
func (h *offenceHistory) addRule(rule Rule, times float64) {
	if h != nil && times > 0 {
		h.ruleCounts[rule] = uint16(min(math.MaxUint16, float64(h.ruleCounts[rule])+max(1, math.Round(times))))
	}
}

// addEvents records n events of kind k.
func (h *offenceHistory) addEvents(k maillog.Kind, n int) {
	if h != nil && k.Has(maillog.Counted) {
		h.eventCounts[k] = uint16(min(math.MaxUint16, int(h.eventCounts[k])+n))
	}
}

// dominantCause returns the block cause of the rule that contributed the most points to category c. The history does
// not record DNSBL points, so the caller passes them as listedPoints.
func (h *offenceHistory) dominantCause(defs *[numRules]ruleDef, c Category, listedPoints float32) block.Cause {
	cause, maxPoints := defaultCause[c], float32(0)
	if c == CategorySpam && listedPoints > 0 {
		cause, maxPoints = defs[ruleDNSBLListed].cause, listedPoints
	}
	if h == nil {
		return cause
	}
	for i, n := range h.ruleCounts {
		if p := defs[i].points[c] * float32(n); p > maxPoints && defs[i].cause != block.NoCause {
			cause, maxPoints = defs[i].cause, p
		}
	}
	return cause
}

// defaultCause is the block cause of each category for a source without an offenceHistory.
var defaultCause = [numCategories]block.Cause{CategoryDictionary: block.Dictionary, CategorySpam: block.ProtocolAbuse, CategoryProtocol: block.ProtocolAbuse, CategoryBruteForce: block.AuthBrute}

// historyCache is a four-way set-associative cache of offence histories. The hash of a source selects the set.
type historyCache struct {
	sets []historySet
}

// A historySet is one four-entry set of the set-associative historyCache. The fields that a lookup reads come first, so
// that they share a CPU cache line.
type historySet struct {
	// sourceSlots identifies the source that owns each of the four cache entries, by its index in the sourceTable plus
	// one. Zero marks a free entry.
	sourceSlots [4]uint32
	lastOffence [4]uint32 // time of each source's last offence
	histories   [4]offenceHistory
}

func (t *historyCache) init(limit int) { t.sets = make([]historySet, max(64, limit/220)) }

func (t *historyCache) setFor(h uint64) *historySet { return &t.sets[bucketIndex(h, len(t.sets))] }

func (set *historySet) find(slot int) int {
	for i, o := range set.sourceSlots {
		if o == uint32(slot+1) {
			return i
		}
	}
	return -1
}

// oldestIndex returns the index of the cache entry whose source has gone the longest without an offence.
func (set *historySet) oldestIndex() (i int) {
	for j, u := range set.lastOffence {
		if u < set.lastOffence[i] {
			i = j
		}
	}
	return i
}

// get returns the history of a source, or nil if it has none.
func (t *historyCache) get(slot int, h uint64) *offenceHistory {
	set := t.setFor(h)
	if i := set.find(slot); i >= 0 {
		return &set.histories[i]
	}
	return nil
}

// getOrCreate returns the offence history of a source, updated for an offence at the given time. If the source has
// none, a new history replaces the oldest one in its cache set.
func (t *historyCache) getOrCreate(slot int, h uint64, r *sourceRecord, at uint32) *offenceHistory {
	set := t.setFor(h)
	i := set.find(slot)
	if i < 0 || set.histories[i].lastOffence+historyTTL < at {
		if i < 0 {
			i = set.oldestIndex()
		}
		set.sourceSlots[i], set.histories[i] = uint32(slot+1), offenceHistory{firstOffence: at, lastOffence: at, initialScores: r.scores}
	}
	r.flags |= flagHasHistory
	hist := &set.histories[i]
	hist.firstOffence, hist.lastOffence = min(hist.firstOffence, at), max(hist.lastOffence, at)
	set.lastOffence[i] = hist.lastOffence
	return hist
}

func (t *historyCache) remove(slot int, h uint64) {
	set := t.setFor(h)
	if i := set.find(slot); i >= 0 {
		set.sourceSlots[i], set.lastOffence[i], set.histories[i] = 0, 0, offenceHistory{}
	}
}

// move records that a source has moved to another slot of the sourceTable.
func (t *historyCache) move(from, to int, h uint64) {
	set := t.setFor(h)
	if i := set.find(from); i >= 0 {
		set.sourceSlots[i] = uint32(to + 1)
	}
}

// put adds an offence history that was loaded from the state file to the cache. The source must not have one yet.
func (t *historyCache) put(slot int, h uint64, hist offenceHistory) {
	set := t.setFor(h)
	i := set.oldestIndex()
	set.sourceSlots[i], set.lastOffence[i], set.histories[i] = uint32(slot+1), hist.lastOffence, hist
}
