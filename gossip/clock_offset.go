package gossip

import (
	"cmp"
	"slices"
	"time"
)

// This file estimates how far the peers' clocks differ from this node's. A peer puts its time into each acknowledgement
// of a ping. If a ping is sent at 12:00:00.0 and acknowledged at 12:00:00.2 with the time 12:00:05.1, the peer's clock
// is about five seconds ahead.

// maxClockSamples is the number of clock measurements kept per peer. The one with the shortest round trip is used.
const maxClockSamples = 4

// clockSample is one comparison of a peer's clock with the local one, made with a ping.
type clockSample struct {
	offset time.Duration // how far the peer's clock is ahead
	rtt    time.Duration // round-trip time of the ping
}

func (t *memberTable) addClockSample(name string, s clockSample) {
	t.mu.Lock()
	defer t.mu.Unlock()

	m := t.members[name]
	if m == nil || name == t.selfName {
		return
	}
	if len(m.clockSamples) >= maxClockSamples {
		m.clockSamples = m.clockSamples[1:]
	}
	m.clockSamples = append(slices.Clip(m.clockSamples), s)
}

// bestClockSample returns the sample with the shortest round trip, which has the smallest error.
// Only a live member has one.
func (m *member) bestClockSample() (s clockSample, ok bool) {
	if m.state != Alive || len(m.clockSamples) == 0 {
		return s, false
	}
	return slices.MinFunc(m.clockSamples, func(a, b clockSample) int { return cmp.Compare(a.rtt, b.rtt) }), true
}

// medianClockOffset returns the median amount by which the clocks of live peers are ahead of the local clock, and the
// number of those peers.
func (t *memberTable) medianClockOffset() (time.Duration, int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	var offsets []time.Duration
	for _, m := range t.members {
		if sample, ok := m.bestClockSample(); ok {
			offsets = append(offsets, sample.offset)
		}
	}
	if len(offsets) == 0 {
		return 0, 0
	}

	slices.Sort(offsets)
	n := len(offsets)
	return (offsets[(n-1)/2] + offsets[n/2]) / 2, n // the two middle values are the same one if n is odd
}
