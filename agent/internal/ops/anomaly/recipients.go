package anomaly

import "github.com/mxshield/mxshield/agent/internal/lib/sketch"

// A recipientSet records the recipients of outgoing mail in one Bloom filter per period. About one new recipient in
// twenty is mistaken for a known one. A recipient becomes known only on the next day. Otherwise, spam from one
// compromised account would make the recipients look familiar when another account mails them on the same day.
type recipientSet struct {
	filters          [numPeriods]periodFilter
	period           uint32 // number of the current period
	day              uint16
	todaysRecipients []uint32
	changedChunks    map[chunk]struct{} // parts of the filters that changed since the last save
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
func (r *recipientSet) add(hash uint32, on uint16) {
	if on < r.day {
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
	i := r.period % numPeriods
	r.filters[i].period = r.period
	if layer, word, ok := r.filters[i].Add(&recipientFilterParams, hash); ok {
		r.markChanged(chunk{int(i), layer, word / wordsPerChunk})
	}
}

// advance starts a new day if necessary and clears expired periods. span is the length of a period in seconds.
func (r *recipientSet) advance(now, span uint32) {
	today := uint16(now / day)
	period := now / span
	if today <= r.day {
		return
	}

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
	for p := max(r.period+1, period-min(period, numPeriods-1)); p <= period; p++ {
		r.clearPeriod(int(p % numPeriods))
	}
	r.period = period
}

// clearPeriod empties the filter in slot i.
func (r *recipientSet) clearPeriod(i int) {
	for layer := range r.filters[i].Layers {
		for n := range 1 << layer {
			r.markChanged(chunk{i, layer, n})
		}
	}
	r.filters[i] = periodFilter{}
}
