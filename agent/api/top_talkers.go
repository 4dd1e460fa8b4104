package api

import (
	"cmp"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// This file finds the sources with the highest current packet rates, from samples or from exact counts. It tracks a
// fixed number of sources (see [sketch.TopK]), so spoofed addresses cannot increase its memory use.
//
// The weight of a sample halves every HalfLife. Decaying all weights continuously would be slow, so newer samples get
// larger weights instead, which yields the same proportions: a sample at the reference time has weight 1, a sample one
// HalfLife later has weight 2, and so on. When the weights get too large, all are scaled down and the reference time
// moves to the present.

const (
	// HalfLife is the time in which the weight of a sample halves. Rates are averages over roughly this period.
	HalfLife = 10 * time.Second
	// TalkerTTL is how long a source stays listed after its last sample.
	TalkerTTL = time.Minute

	maxPorts        = 8    // maximum number of destination ports recorded per source
	maxSampleWeight = 1e9  // weight above which all weights are scaled down
	minTotalRate    = 1e-3 // rate per second below which a reason is omitted from the totals
)

// Talkers tracks the sources with the highest packet rates. It is not safe for concurrent use.
type Talkers struct {
	maxSources     int
	referenceTime  time.Time // time at which a sample has weight 1
	sources        *sketch.TopK[netip.Prefix, talkerDetails]
	weightByReason map[string]float64 // time-decayed packet count of all sources for each drop reason
}

// talkerDetails holds the drop reasons, destination ports and last sample time of a tracked source.
type talkerDetails struct {
	reasons  map[string]float64 // time-decayed packet count for each drop reason
	ports    []uint16
	lastSeen time.Time
}

// NewTalkers returns a Talkers that tracks at most maxSources sources.
func NewTalkers(maxSources int) *Talkers {
	return &Talkers{
		maxSources:     maxSources,
		sources:        sketch.NewTopK[netip.Prefix, talkerDetails](maxSources),
		weightByReason: map[string]float64{},
	}
}

// Add records one sample. Samples may be slightly out of order. reason must come from a fixed set of strings.
func (t *Talkers) Add(source netip.Addr, reason string, port uint16, at time.Time) {
	p := block.SourceOf(source, block.SourceBits6)
	if !p.IsValid() {
		return
	}

	weight := t.advanceTo(at)
	t.weightByReason[reason] += weight
	details := t.addWeight(p, reason, weight, at)

	i, found := slices.BinarySearch(details.ports, port)
	if !found && len(details.ports) < maxPorts {
		details.ports = slices.Insert(details.ports, i, port)
	}
}

// AddPackets records n packets from a source or network. The caller must also count them with [Talkers.AddToTotal].
func (t *Talkers) AddPackets(p netip.Prefix, reason string, n uint64, at time.Time) {
	weight := t.advanceTo(at)
	t.addWeight(p, reason, float64(n)*weight, at)
}

// AddToTotal adds n packets to the total for reason, without attributing them to a source.
func (t *Talkers) AddToTotal(reason string, n uint64, at time.Time) {
	weight := t.advanceTo(at)
	t.weightByReason[reason] += float64(n) * weight
}

// advanceTo prepares t for a packet received at the given time, which may rescale or discard the existing weights. It
// returns the weight of that packet.
func (t *Talkers) advanceTo(at time.Time) float64 {
	// If the clock was set back, discard all data. Otherwise new samples would have almost no weight until the clock
	// caught up.
	if at.Sub(t.referenceTime) < -TalkerTTL {
		*t = *NewTalkers(t.maxSources)
	}
	if t.referenceTime.IsZero() {
		t.referenceTime = at
	}

	weight := math.Exp2(t.halfLivesUntil(at))
	if weight > maxSampleWeight {
		t.rescale(at)
		return 1
	}
	return weight
}

// halfLivesUntil returns the number of half-lives from the reference time to at.
func (t *Talkers) halfLivesUntil(at time.Time) float64 {
	return float64(at.Sub(t.referenceTime)) / float64(HalfLife)
}

// addWeight adds weight to a source, and returns its details. A new source may evict the one with the lowest weight.
func (t *Talkers) addWeight(p netip.Prefix, reason string, weight float64, at time.Time) *talkerDetails {
	counter, isNew := t.sources.Add(p, weight)
	details := &counter.Value
	if isNew {
		details.reset()
	}

	details.reasons[reason] += weight
	if at.After(details.lastSeen) {
		details.lastSeen = at
	}
	return details
}

// reset clears the details for a new source. It keeps the memory of the evicted source, if there is one, because nearly
// every sample of a spoofed flood evicts a source.
func (d *talkerDetails) reset() {
	if d.reasons == nil {
		d.reasons = map[string]float64{}
	}
	clear(d.reasons)
	d.ports = d.ports[:0]
	d.lastSeen = time.Time{}
}

// rescale scales all weights so that a sample at time now has weight 1.
func (t *Talkers) rescale(now time.Time) {
	factor := math.Exp2(-t.halfLivesUntil(now))
	for _, c := range t.sources.Counters() {
		c.Weight *= factor
		c.Error *= factor
		scaleValues(c.Value.reasons, factor)
	}
	scaleValues(t.weightByReason, factor)
	t.referenceTime = now
}

func scaleValues(m map[string]float64, factor float64) {
	for k := range m {
		m[k] *= factor
	}
}

// Top returns the n sources with the highest rates in descending order, and the total rate for each reason. It omits
// sources that have no sample within TalkerTTL. Rates are in samples per second.
func (t *Talkers) Top(n int, now time.Time) (list []control.Talker, total map[string]float64) {
	if now.Before(t.referenceTime) {
		now = t.referenceTime
	}

	// A weight times decay is a count of recent packets. For a constant rate r, that count converges to
	// r * HalfLife / ln 2. Solving for r gives the factor that converts a weight to a rate.
	decay := math.Exp2(-t.halfLivesUntil(now))
	perSecond := decay * math.Ln2 / HalfLife.Seconds()

	total = map[string]float64{}
	for reason, weight := range t.weightByReason {
		if rate := weight * perSecond; rate > minTotalRate {
			total[reason] = rate
		}
	}

	for _, counter := range t.sources.Counters() {
		if now.Sub(counter.Value.lastSeen) < TalkerTTL {
			list = append(list, control.Talker{
				Source:  counter.Key,
				Rate:    (counter.Weight - counter.Error) * perSecond,
				Error:   counter.Error * perSecond,
				Reasons: counter.Value.reasons,
				Ports:   counter.Value.ports,
				Last:    counter.Value.lastSeen.UTC(),
			})
		}
	}

	slices.SortFunc(list, func(a, b control.Talker) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), a.Source.Compare(b.Source))
	})
	list = list[:min(n, len(list))]

	// The caller must not share the maps and slices that later samples change.
	for i := range list {
		talker := &list[i]
		talker.Reasons = maps.Clone(talker.Reasons)
		talker.Ports = slices.Clone(talker.Ports)
		scaleValues(talker.Reasons, perSecond)
	}
	return list, total
}
