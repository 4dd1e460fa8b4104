package replica

import "time"

// rttEstimator estimates how long a peer takes to reply to a request for missing entries. Like TCP (RFC 6298), it keeps
// a smoothed round-trip time and its variation. The time that a reply waits in the local receive queue is excluded.
//
// A reply echoes the ID of its request, so retried requests can be measured too, as with TCP timestamps (RFC 7323). If
// they were ignored, as in Karn's algorithm, a peer that is always slower than the initial timeout would never be
// measured.
type rttEstimator struct {
	smoothed, variation time.Duration
	hasSample           bool
}

func (e *rttEstimator) addSample(d time.Duration) {
	d = min(max(d, 0), maxRTT) // the clock may have been adjusted
	if !e.hasSample {
		e.smoothed = d
		e.variation = d / 2
		e.hasSample = true
		return
	}

	e.variation += ((e.smoothed - d).Abs() - e.variation) / 4
	e.smoothed += (d - e.smoothed) / 8
}

// timeout returns how long to wait for a reply.
func (e *rttEstimator) timeout() time.Duration {
	return min(max(e.smoothed+4*e.variation, initialPullTimeout), maxRTT)
}
