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

// withSample returns the estimate after a further measurement.
func (e rttEstimator) withSample(rtt time.Duration) rttEstimator {
	rtt = min(max(rtt, 0), maxRTT) // the clock may have been adjusted
	if !e.hasSample {
		return rttEstimator{smoothed: rtt, variation: rtt / 2, hasSample: true}
	}

	e.variation += ((e.smoothed - rtt).Abs() - e.variation) / 4
	e.smoothed += (rtt - e.smoothed) / 8
	return e
}

// timeout returns how long to wait for a reply. Without a sample, that is initialPullTimeout.
func (e rttEstimator) timeout() time.Duration {
	return min(max(e.smoothed+4*e.variation, initialPullTimeout), maxRTT)
}
