package flood

import "time"

const (
	initialShare                   = 1. / 8
	minShare                       = 1. / 64
	minShareFactor, maxShareFactor = 0.5, 4 // bounds of the factor by which the share changes per second

	unknownRateFraction = 0.5 // fraction of the full server's session rate given to unknown clients

	// minRatePerProcess is the minimum assumed rate of a full server, in sessions per second for each of its first 100
	// processes. A lower measured rate means that the clients were idle, not that the server was slow.
	minRatePerProcess = 0.4

	rateSmoothing = 0.5 // weight of one second of measurement in the estimated session rate
	rateGrowth    = 1.1 // multiplies the estimated session rate each second in which it is too low

	// The estimated session rate is too low if more than spareCPUFraction of the CPU is idle, or if unknown clients
	// hold less than lowUsageFraction of the processes, which means that the server finishes their sessions
	// immediately.
	spareCPUFraction = 0.5
	lowUsageFraction = 0.02
)

// rateEstimator derives the share of unknown clients to admit from the number of their sessions that the server
// completes per second. It ignores the SYN rate, because SYNs can be spoofed.
type rateEstimator struct {
	share     float64
	updatedAt time.Time // time at which share was last updated

	maxRate      float64     // sessions per second that the full server completes; 0 if unknown
	whileFull    sessionRate // sessions ended since the last update while the server was full
	whileNotFull sessionRate // sessions ended since the last update while the server was not full
	wasFull      bool        // the server was full at the last sample
	congested    bool        // unknown clients exceeded the soft limit since the last update
	avgIdleCPU   float64     // moving average of the idle CPU fraction
	avgSessions  float64     // moving average of the number of sessions of unknown clients
}

// A sessionRate counts the sessions that ended during a period.
type sessionRate struct {
	ended   int
	elapsed time.Duration
}

func (r *sessionRate) add(n int, d time.Duration) { r.ended += n; r.elapsed += d }

// perSecond returns the number of ended sessions per second, or 0 if no time has elapsed.
func (r *sessionRate) perSecond() float64 {
	if r.elapsed <= 0 {
		return 0
	}
	return float64(r.ended) / r.elapsed.Seconds()
}

// newRateEstimator returns an estimator that assumes that the server is initially full.
func newRateEstimator(now time.Time) rateEstimator {
	return rateEstimator{share: initialShare, updatedAt: now, wasFull: true}
}

// observe processes a sample and updates the share once per second.
func (e *rateEstimator) observe(now time.Time, elapsed time.Duration, c Sample, capacity float64) {
	if e.wasFull {
		e.whileFull.add(c.Ended, elapsed)
	} else {
		e.whileNotFull.add(c.Ended, elapsed)
	}
	e.wasFull = c.Queued >= minSignificantSessions || c.Full
	e.congested = e.congested || float64(c.UnknownClients) > throttleFraction*capacity
	e.avgIdleCPU += (c.IdleCPU - e.avgIdleCPU) / 8
	e.avgSessions += (float64(c.UnknownClients) - e.avgSessions) / 8
	if now.Sub(e.updatedAt) >= time.Second {
		e.updateMaxRate(capacity)
		change := e.shareFactor()
		if e.congested { // few sessions end because of congestion, not because the share is low
			change = min(change, 1)
		}
		e.share = min(max(e.share*change, minShare), 1)
		e.updatedAt, e.whileNotFull, e.whileFull, e.congested = now, sessionRate{}, sessionRate{}, false
	}
}

// updateMaxRate refines the estimated session rate of the full server.
func (e *rateEstimator) updateMaxRate(capacity float64) {
	switch {
	case e.whileFull.elapsed > 0 && e.maxRate == 0:
		e.maxRate = e.whileFull.perSecond()
	case e.whileFull.elapsed > 0: // weighted by duration, because the server may have been full only briefly
		e.maxRate += (e.whileFull.perSecond() - e.maxRate) * rateSmoothing * min(e.whileFull.elapsed.Seconds(), 1)
	case (e.avgIdleCPU > spareCPUFraction || e.avgSessions < lowUsageFraction*capacity) && e.whileNotFull.perSecond() > unknownRateFraction*e.maxRate/2:
		e.maxRate *= rateGrowth
	}
	if e.maxRate > 0 {
		e.maxRate = max(e.maxRate, minRatePerProcess*min(capacity, 100))
	}
}

// shareFactor returns the factor by which the admitted share must change.
func (e *rateEstimator) shareFactor() float64 {
	now, goal := e.whileNotFull.perSecond(), unknownRateFraction*e.maxRate
	switch {
	case e.whileNotFull.elapsed >= e.whileFull.elapsed && (now == 0 || goal == 0):
		return maxShareFactor
	case e.whileNotFull.elapsed >= e.whileFull.elapsed:
		return min(max(goal/now, minShareFactor), maxShareFactor)
	case e.share >= initialShare: // too many clients were admitted
		return minShareFactor
	}
	return 1 // sessions that end while the server is full were admitted under an earlier share
}
