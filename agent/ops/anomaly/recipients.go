package anomaly

import "github.com/mxshield/mxshield/agent/lib/sketch"

// A recipientSet holds the hashes of the known recipients, which are those that some local account has sent mail to.
// Spam goes mostly to new recipients. About one new recipient in twenty is mistaken for a known one.
//
// The retention time is divided into periods, and each has its own Bloom filter. A Bloom filter cannot remove single
// entries, so recipients expire when the whole filter of the oldest period is cleared.
//
// A recipient becomes known only on the next day. Otherwise, spam from one compromised account would make the
// recipients look familiar when another account mails them on the same day.
type recipientSet struct {
	filters          [numPeriods]periodFilter // period n is at index n%numPeriods
	period           uint32                   // number of the current period since the Unix epoch
	day              uint16                   // current day since the Unix epoch
	todaysRecipients []uint32                 // added to the filter when the day ends
	changedChunks    map[chunk]struct{}       // parts of the filters that changed since the last save
}

// A periodFilter holds the recipients of one period in a layered Bloom filter. When a layer is full, another of twice
// the size is added.
type periodFilter struct {
	period uint32
	sketch.Bloom
}

const (
	firstFilterLayerWords = 512 // size of the first layer in 64-bit words
	maxFilterLayers       = 11  // all layers together take 8 MB, enough for 4 million recipients
	bitsPerRecipient      = 16  // filter bits per recipient
	maxRecipientsPerDay   = 1 << 21
)

// recipientFilterParams determines which bits a recipient sets. The filters are persisted, so it must not change.
var recipientFilterParams = sketch.BloomParams{
	FirstWords: firstFilterLayerWords,
	MaxLayers:  maxFilterLayers,
	KeyBits:    bitsPerRecipient,
	WordShift:  32,
	WordMul:    0xd6e8feb86659fd93,
	MaskShift:  29,
	MaskMul:    0x9e3779b97f4a7c15,
}

// isKnown reports whether a local account sent mail to the recipient before today.
func (r *recipientSet) isKnown(hash uint32) bool {
	for i := range r.filters {
		if r.filters[i].Has(&recipientFilterParams, hash) {
			return true
		}
	}
	return false
}

// add records that mail was sent to a recipient on the given day. If that day is in the past, the recipient counts as
// known immediately. That happens on the first start, when Tick may run while old logs are still being read.
func (r *recipientSet) add(hash uint32, sentOn uint16) {
	if sentOn < r.day {
		r.markKnown(hash)
		return
	}

	current := &r.filters[r.period%numPeriods]
	if len(r.todaysRecipients) < maxRecipientsPerDay && !current.Has(&recipientFilterParams, hash) {
		r.markChanged(todayChunk(len(r.todaysRecipients) / hashesPerChunk))
		r.todaysRecipients = append(r.todaysRecipients, hash)
	}
}

// markKnown adds a recipient to the current period's filter.
func (r *recipientSet) markKnown(hash uint32) {
	slot := r.period % numPeriods
	r.filters[slot].period = r.period
	if layer, word, ok := r.filters[slot].Add(&recipientFilterParams, hash); ok {
		r.markChanged(chunk{int(slot), layer, word / wordsPerChunk})
	}
}

// advance does nothing until a new day has begun. It then makes the previous day's recipients known, and clears the
// filters of expired periods.
func (r *recipientSet) advance(now, periodSeconds uint32) {
	today := uint16(now / day)
	period := now / periodSeconds
	if today <= r.day {
		return
	}

	// Move the day's recipients to the filter. The next save deletes the chunks in which they were stored.
	for i := 0; i < len(r.todaysRecipients); i += hashesPerChunk {
		r.markChanged(todayChunk(i / hashesPerChunk))
	}
	for _, hash := range r.todaysRecipients {
		r.markKnown(hash)
	}
	r.day = today
	r.todaysRecipients = nil

	if period <= r.period {
		return
	}

	// Each period that has begun reuses the slot of an expired one.
	oldestRetained := period - min(period, numPeriods-1)
	for p := max(r.period+1, oldestRetained); p <= period; p++ {
		r.clearPeriod(int(p % numPeriods))
	}
	r.period = period
}

// clearPeriod empties a filter, and marks its chunks as changed, so that the next save deletes them. Layer n has 2^n
// chunks.
func (r *recipientSet) clearPeriod(slot int) {
	for layer := range r.filters[slot].Layers {
		for index := range 1 << layer {
			r.markChanged(chunk{slot, layer, index})
		}
	}
	r.filters[slot] = periodFilter{}
}
