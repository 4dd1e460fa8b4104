package api

import (
	"cmp"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// This file finds the sources that send most packets right now, from samples of them or from counts. It keeps a fixed number of sources (see
// [sketch.Top]), so forged addresses cannot make it grow.
//
// The weight of a sample halves each HalfLife. Instead of lowering all weights all the time, newer samples weigh more. That keeps the
// order. Now and then all weights are scaled down.

const (
	// HalfLife is how fast samples are forgotten. Rates are averages of about this time.
	HalfLife = 10 * time.Second
	// Forget is how long after its last sample a source is still listed.
	Forget = time.Minute

	maxPorts  = 8 // of each source
	maxWeight = 1e9
)

// Talker is what is known of a source. Rates are in samples per second.
type Talker struct {
	Source  netip.Prefix // IPv4 /32, IPv6 /64
	Rate    float64      // the true rate is between Rate and Rate + Error
	Error   float64
	Reasons map[string]float64 // rates
	Ports   []uint16           // sorted, at most 8
	Last    time.Time
}

// Talkers is not safe for concurrent use.
type Talkers struct {
	max     int
	epoch   time.Time // a sample of this time weighs 1
	sources *sketch.Top[netip.Prefix, details]
	total   map[string]float64 // weights by reason
}

// details are what is known of a source beside its weight.
type details struct {
	reasons map[string]float64 // weights
	ports   []uint16
	last    time.Time
}

// New returns a Talkers that keeps at most max sources.
func NewTalkers(max int) *Talkers {
	return &Talkers{max: max, sources: sketch.NewTop[netip.Prefix, details](max), total: map[string]float64{}}
}

// Add takes a sample. Times may be out of order a little; reasons are words of a closed set.
func (t *Talkers) Add(source netip.Addr, reason string, port uint16, at time.Time) {
	p := block.SourceOf(source, block.SourceBits6)
	if !p.IsValid() {
		return
	}
	weight := t.weigh(at)
	t.total[reason] += weight
	d := t.count(p, reason, weight, at)
	if i, ok := slices.BinarySearch(d.ports, port); !ok && len(d.ports) < maxPorts {
		d.ports = slices.Insert(d.ports, i, port)
	}
}

// Count takes n packets of a source or network at once, which [Talkers.CountAll] counts too.
func (t *Talkers) Count(p netip.Prefix, reason string, n uint64, at time.Time) {
	t.count(p, reason, float64(n)*t.weigh(at), at)
}

// CountAll takes n packets of whomever.
func (t *Talkers) CountAll(reason string, n uint64, at time.Time) {
	t.total[reason] += float64(n) * t.weigh(at)
}

// weigh returns the weight of a packet at this time.
func (t *Talkers) weigh(at time.Time) float64 {
	if at.Sub(t.epoch) < -Forget { // the clock was set back: new samples would weigh nothing until it has caught up
		*t = *NewTalkers(t.max)
	}
	if t.epoch.IsZero() {
		t.epoch = at
	}
	weight := math.Exp2(float64(at.Sub(t.epoch)) / float64(HalfLife))
	if weight > maxWeight {
		t.rescale(at)
		weight = 1
	}
	return weight
}

func (t *Talkers) count(p netip.Prefix, reason string, weight float64, at time.Time) *details {
	counter, fresh := t.sources.Add(p, weight)
	d := &counter.Value
	if fresh {
		if d.reasons == nil {
			d.reasons = map[string]float64{}
		}
		clear(d.reasons)
		d.ports, d.last = d.ports[:0], time.Time{}
	}
	d.reasons[reason] += weight
	if at.After(d.last) {
		d.last = at
	}
	return d
}

// rescale makes now the time at which a sample weighs 1.
func (t *Talkers) rescale(now time.Time) {
	factor := math.Exp2(-float64(now.Sub(t.epoch)) / float64(HalfLife))
	for _, c := range t.sources.Counters() {
		c.Weight *= factor
		c.Error *= factor
		scale(c.Value.reasons, factor)
	}
	scale(t.total, factor)
	t.epoch = now
}

func scale(m map[string]float64, factor float64) {
	for k := range m {
		m[k] *= factor
	}
}

// Top returns the n sources with the highest rates, the highest first, and the rates of all samples by reason. It leaves out sources
// without a sample within Forget.
func (t *Talkers) Top(n int, now time.Time) (list []Talker, total map[string]float64) {
	total = map[string]float64{}
	if t.epoch.IsZero() {
		return nil, total
	}
	if now.Before(t.epoch) {
		now = t.epoch
	}
	// A steady rate r has the weight r * HalfLife / ln 2 in the end.
	perSecond := math.Exp2(-float64(now.Sub(t.epoch))/float64(HalfLife)) * math.Ln2 / HalfLife.Seconds()
	for reason, weight := range t.total {
		if rate := weight * perSecond; rate > 1e-3 {
			total[reason] = rate
		}
	}
	for _, c := range t.sources.Counters() {
		if now.Sub(c.Value.last) < Forget {
			list = append(list, Talker{
				Source: c.Key, Rate: (c.Weight - c.Error) * perSecond, Error: c.Error * perSecond,
				Reasons: c.Value.reasons, Ports: c.Value.ports, Last: c.Value.last,
			})
		}
	}
	slices.SortFunc(list, func(a, b Talker) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), a.Source.Compare(b.Source))
	})
	list = list[:min(n, len(list))]
	for i := range list {
		k := &list[i]
		k.Reasons, k.Ports = maps.Clone(k.Reasons), slices.Clone(k.Ports)
		scale(k.Reasons, perSecond)
	}
	return list, total
}
