package score

import (
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// An offenceHistory explains the scores of a source. It records how often each rule has matched since the first
// offence, and the scores before that offence. Any difference from the current scores is due to decay. Only the most
// recent offenders have a history, at most one for every 55 slots in the source table. Scoring does not depend on it.
type offenceHistory struct {
	firstOffence, lastOffence uint32 // times of the first and the last offence
	initialScores             [numCategories]float32
	ruleCounts                [numRules]uint16
	counts                    [numCountedKinds - 1]uint16 // number of events by kind, indexed through countIndex
}

const numCountedKinds = 17

// countIndex maps an event kind to its index in offenceHistory.counts, plus one. Zero means that the kind is not
// counted.
var countIndex = [maillog.NumKinds]uint8{
	maillog.UnknownRecipient: 1, maillog.DNSBLReject: 2, maillog.RelayDenied: 3, maillog.AuthFailure: 4,
	maillog.NoRDNS: 5, maillog.HeloReject: 6, maillog.SenderReject: 7, maillog.Pregreet: 8, maillog.ProtocolError: 9,
	maillog.TooManyErrors: 10, maillog.RateLimit: 11, maillog.Greylisted: 12, maillog.SpamReject: 13,
	maillog.LostConnection: 14, maillog.Trap: 15, maillog.DNSListed: 16,
}

// historyTTL is the number of seconds after the last offence at which a source's history restarts.
const historyTTL = 86400

// addRule records that a rule matched the given number of times. It does nothing on a nil history.
func (h *offenceHistory) addRule(rule Rule, times float64) {
	if h != nil && times > 0 {
		h.ruleCounts[rule] = uint16(min(math.MaxUint16, float64(h.ruleCounts[rule])+max(1, math.Round(times))))
	}
}

// addEvents records n events of kind k.
func (h *offenceHistory) addEvents(k maillog.Kind, n int) {
	if i := countIndex[k]; h != nil && i > 0 {
		h.counts[i-1] = uint16(min(math.MaxUint16, int(h.counts[i-1])+n))
	}
}

// dominantCause returns the block cause of the rule that contributed the most points to category c. listedPoints holds
// the DNSBL points, which the history does not record.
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

// A historySet is one set of the historyCache. The fields that a lookup reads come first, so that they share a CPU
// cache line.
type historySet struct {
	owner       [4]uint32 // source's slot plus one; 0 marks a free way
	lastOffence [4]uint32 // time of each source's last offence
	histories   [4]offenceHistory
}

func (t *historyCache) init(limit int) { t.sets = make([]historySet, max(64, limit/220)) }

func (t *historyCache) setFor(h uint64) *historySet { return &t.sets[bucket(h, len(t.sets))] }

func (set *historySet) find(slot int) int {
	for i, o := range set.owner {
		if o == uint32(slot+1) {
			return i
		}
	}
	return -1
}

// oldest returns the index of the way whose last offence is the oldest.
func (set *historySet) oldest() (i int) {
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

// getOrCreate returns the history in which to record an offence at the given time. A new history evicts the oldest in
// its set.
func (t *historyCache) getOrCreate(slot int, h uint64, r *record, at uint32) *offenceHistory {
	set := t.setFor(h)
	i := set.find(slot)
	if i < 0 || set.histories[i].lastOffence+historyTTL < at {
		if i < 0 {
			i = set.oldest()
		}
		set.owner[i], set.histories[i] = uint32(slot+1), offenceHistory{firstOffence: at, lastOffence: at, initialScores: r.scores}
	}
	r.flags |= flagHistory
	hist := &set.histories[i]
	hist.firstOffence, hist.lastOffence = min(hist.firstOffence, at), max(hist.lastOffence, at)
	set.lastOffence[i] = hist.lastOffence
	return hist
}

func (t *historyCache) remove(slot int, h uint64) {
	set := t.setFor(h)
	if i := set.find(slot); i >= 0 {
		set.owner[i], set.lastOffence[i], set.histories[i] = 0, 0, offenceHistory{}
	}
}

// put inserts a restored history for a source that has none.
func (t *historyCache) put(slot int, h uint64, hist offenceHistory) {
	set := t.setFor(h)
	i := set.oldest()
	set.owner[i], set.lastOffence[i], set.histories[i] = uint32(slot+1), hist.lastOffence, hist
}
