package flood

import "time"

const (
	initialAdmitShare              = 1. / 8
	minAdmitShare                  = 1. / 64
	minShareFactor, maxShareFactor = 0.5, 4 // limits on how much the admitted fraction of unknown clients changes per second

	unknownClientRateFraction = 0.5 // fraction of the server's maximum session rate that unknown clients may use

	// minRatePerProcess is the lowest plausible number of sessions that one busy mail server process completes per
	// second. Multiplied by the number of processes (at most 100), it bounds the estimated session rate from below. A
	// lower measured rate means that the clients were idle, not that the server was slow.
	minRatePerProcess = 0.4

	rateSmoothing = 0.5 // weight of the latest second in the moving average of the session rate
	// rateGrowth multiplies the estimate of the server's maximum session rate once per second while the server has
	// capacity to spare.
	rateGrowth = 1.1

	// The estimate of the server's maximum session rate is too low if more than spareCPUFraction of the CPU is idle. It
	// is also too low if unknown clients hold less than lowUsageFraction of the processes, because the server then
	// finishes their sessions immediately.
	spareCPUFraction = 0.5
	lowUsageFraction = 0.02
)

// rateEstimator computes the fraction of unknown clients to admit during a flood. It bases this on how many of their
// sessions the mail server completes per second, not on the SYN rate, because SYNs can be spoofed.
type rateEstimator struct {
	admitShare float64
	updatedAt  time.Time // time at which admitShare was last updated

	maxRate          float64     // sessions per second that the full server completes; 0 if unknown
	rateWhileFull    sessionRate // sessions ended since the last update while the server was full
	rateWhileNotFull sessionRate // sessions ended since the last update while the server was not full
	wasFull          bool        // the server was full at the last sample
	congested        bool        // whether unknown clients held over half of the processes since the last update
	avgIdleCPU       float64     // moving average of the idle CPU fraction
	avgSessions      float64     // moving average of the number of sessions of unknown clients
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

// newRateEstimator returns a rateEstimator for a flood that has just begun, when the mail server is still full.
func newRateEstimator(now time.Time) rateEstimator {
	return rateEstimator{admitShare: initialAdmitShare, updatedAt: now, wasFull: true}
}

// observe processes a sample. Once per second, it updates the share of unknown clients to admit.
func (e *rateEstimator) observe(now time.Time, elapsed time.Duration, c Sample, capacity float64) {
	if e.wasFull {
		e.rateWhileFull.add(c.EndedSessions, elapsed)
	} else {
		e.rateWhileNotFull.add(c.EndedSessions, elapsed)
	}
	e.wasFull = c.Queued >= minSignificantSessions || c.Full
	e.congested = e.congested || float64(c.UnknownClientSessions) > softLimitFraction*capacity
	e.avgIdleCPU += (c.IdleCPU - e.avgIdleCPU) / 8
	e.avgSessions += (float64(c.UnknownClientSessions) - e.avgSessions) / 8
	if now.Sub(e.updatedAt) >= time.Second {
		e.updateMaxRate(capacity)
		change := e.shareFactor()
		if e.congested { // few sessions end because the server is congested, so do not admit more clients
			change = min(change, 1)
		}
		e.admitShare = min(max(e.admitShare*change, minAdmitShare), 1)
		e.updatedAt, e.rateWhileNotFull, e.rateWhileFull, e.congested = now, sessionRate{}, sessionRate{}, false
	}
}

// updateMaxRate updates the estimate of how many sessions per second the mail server completes when all of its
// processes are busy.
func (e *rateEstimator) updateMaxRate(capacity float64) {
	switch {
	case e.rateWhileFull.elapsed > 0 && e.maxRate == 0:
		e.maxRate = e.rateWhileFull.perSecond()
	case e.rateWhileFull.elapsed > 0: // weight the measurement by its duration, because the server may have been full only briefly
		e.maxRate += (e.rateWhileFull.perSecond() - e.maxRate) * rateSmoothing * min(e.rateWhileFull.elapsed.Seconds(), 1)
	case (e.avgIdleCPU > spareCPUFraction || e.avgSessions < lowUsageFraction*capacity) && e.rateWhileNotFull.perSecond() > unknownClientRateFraction*e.maxRate/2:
		e.maxRate *= rateGrowth
	}
	if e.maxRate > 0 {
		e.maxRate = max(e.maxRate, minRatePerProcess*min(capacity, 100))
	}
}

// shareFactor returns the factor by which to multiply the fraction of unknown clients that are admitted.
func (e *rateEstimator) shareFactor() float64 {
	now, goal := e.rateWhileNotFull.perSecond(), unknownClientRateFraction*e.maxRate
	switch {
	case e.rateWhileNotFull.elapsed >= e.rateWhileFull.elapsed && (now == 0 || goal == 0):
		return maxShareFactor
	case e.rateWhileNotFull.elapsed >= e.rateWhileFull.elapsed:
		return min(max(goal/now, minShareFactor), maxShareFactor)
	case e.admitShare >= initialAdmitShare: // the server was mostly full, so too many clients were admitted
		return minShareFactor
	}
	return 1 // no change: the sessions that fill the server were admitted before the last adjustment
}
