package flood

import "time"

// This file detects that unknown clients are overloading the mail server, and computes the fraction of them to admit.
//
// The mail server is full when all its processes are busy and its accept queue does not shrink. That is a flood if most
// sessions belong to unknown clients. A flood is detected earlier if a sudden burst of unknown clients has sessions for
// three quarters of the processes and does not shrink. During a flood, unknown clients get half of the sessions per
// second that the server can complete, and at most three quarters of its processes. That leaves capacity for known
// senders. The flood ends once no unknown client has had to wait for 30 seconds.
//
// A Detector takes no measurements and reads no clock. The caller passes in each sample and its time.

// Sessions are sampled every FloodInterval during a flood. They are sampled more often, every SuspectedFloodInterval,
// while a flood may be starting, because a full server turns known senders away until the flood is detected.
// IdleInterval applies at all other times; a busy log brings the next sample forward.
const (
	FloodInterval          = 200 * time.Millisecond
	SuspectedFloodInterval = 100 * time.Millisecond
	IdleInterval           = time.Second
)

// RecentReplyWindow is the maximum age of the server's last reply for a session to be counted in
// [Sample].RecentlyReplied.
const RecentReplyWindow = 2 * FloodInterval

const (
	floodEndDelay = 30 * time.Second

	// softLimitFraction and hardLimitFraction are fractions of the mail server's processes. The admission rate falls
	// once unknown clients hold softLimitFraction of the processes, and reaches zero at hardLimitFraction.
	softLimitFraction, hardLimitFraction = 0.5, 0.75
	// No more unknown clients are admitted once the length of the accept queue reaches maxQueueFraction of the mail
	// server's process limit.
	maxQueueFraction = 0.02

	// minCongestedSamples is the number of consecutive samples with congestion after which a flood is declared. One
	// sample is not enough, because startup also causes brief congestion.
	minCongestedSamples = 3
	// A burst of unknown clients counts as draining, and so as legitimate, if their sessions fall to burstDrainRatio of
	// the previous sample or less.
	burstDrainRatio = 0.95
)

// Sample is one measurement of the mail server's sessions. While the accept queue is empty and there is no flood, the
// caller may pass the zero value instead of measuring.
type Sample struct {
	Accepted              int     // sessions that a server process has accepted
	AwaitingReply         int     // accepted sessions that are waiting for the server's reply
	RecentlyReplied       int     // accepted sessions in which the server replied recently
	Queued                int     // connections in the accept queue
	Full                  bool    // whether a server that rejects excess clients is at or near its process limit
	UnknownClientSessions int     // accepted and queued sessions of unknown clients
	EndedSessions         int     // sessions of unknown clients that ended since the last sample, excluding evictions
	IdleCPU               float64 // idle CPU fraction since the last sample, from 0 to 1
}

// State describes whether a flood is in progress and what fraction of unknown clients to admit.
type State struct {
	FloodStart time.Time // start of the flood; zero if there is none
	AdmitShare float64   // fraction of unknown clients to admit
	Capacity   int       // maximum number of concurrent sessions of the mail server
}

// Active reports whether a flood is in progress.
func (s State) Active() bool { return !s.FloodStart.IsZero() }

// MaxQueued returns the accept queue length at which no more unknown clients are admitted. A longer queue would delay
// known senders, and the kernel drops all new connections once the queue is full.
func (s State) MaxQueued() int { return max(1, int(maxQueueFraction*float64(s.Capacity))) }

// SoftLimit returns the number of mail server processes that unknown clients may hold before their admission rate
// falls. HardLimit returns the maximum number of processes that they may hold.
func (s State) SoftLimit() int { return int(softLimitFraction * float64(s.Capacity)) }
func (s State) HardLimit() int { return int(hardLimitFraction * float64(s.Capacity)) }

// Detector detects floods in a series of samples and computes the admission rate. The zero value is ready to use. It is
// not safe for concurrent use.
type Detector struct {
	ProcessLimit int // process limit of the mail server; if 0, the observed maximum is used

	state              State
	lastSampleAt       time.Time // time of the last sample
	queue              queueMonitor
	congestedSamples   int           // number of consecutive samples for which isCongested returned true
	lastUnknownClients int           // sessions of unknown clients in the last sample
	rate               rateEstimator // controls the admission rate during a flood
	admitAllSince      time.Time     // time since which all unknown clients have been admitted
}

// Active reports whether a flood is in progress.
func (d *Detector) Active() bool { return d.state.Active() }

// Observe processes a sample and returns the state that applies until the next one.
func (d *Detector) Observe(now time.Time, c Sample) State {
	took := now.Sub(d.lastSampleAt)
	d.lastSampleAt = now
	if d.state.Active() {
		d.updateShare(now, took, c)
		return d.state
	}
	full := d.queue.isOverloaded(now, c, d.ProcessLimit) || c.Full
	if d.congestedSamples++; !d.isCongested(now, c) {
		d.congestedSamples = 0
	}
	d.lastUnknownClients = c.UnknownClientSessions
	if full && 2*c.UnknownClientSessions > c.Accepted+c.Queued || d.congestedSamples == minCongestedSamples {
		*d = Detector{ProcessLimit: d.ProcessLimit, state: State{FloodStart: now, AdmitShare: initialAdmitShare}, lastSampleAt: now, rate: newRateEstimator(now)}
		d.updateCapacity(c)
	}
	return d.state
}

// isCongested reports whether a sudden burst of unknown clients has as many sessions as State.HardLimit allows them,
// and is not shrinking.
func (d *Detector) isCongested(now time.Time, c Sample) bool {
	return d.ProcessLimit > 0 && d.queue.isBurst && c.UnknownClientSessions >= State{Capacity: d.ProcessLimit}.HardLimit() && float64(c.UnknownClientSessions) > burstDrainRatio*float64(d.lastUnknownClients) &&
		!d.queue.isStalled(now, c) && now.Sub(d.queue.resumedAt) >= stallRecoveryTime
}

// updateShare adjusts the fraction of unknown clients that is admitted during a flood, and ends the flood once it has
// subsided.
func (d *Detector) updateShare(now time.Time, elapsed time.Duration, c Sample) {
	d.updateCapacity(c)
	capacity := float64(d.state.Capacity)
	d.rate.observe(now, elapsed, c, capacity)
	free := (hardLimitFraction - float64(c.UnknownClientSessions)/capacity) / (hardLimitFraction - softLimitFraction)
	d.state.AdmitShare = d.rate.admitShare * min(max(free, 0), 1)
	switch {
	case d.state.AdmitShare < 1, c.Queued >= d.state.MaxQueued():
		d.admitAllSince = time.Time{}
	case d.admitAllSince.IsZero():
		d.admitAllSince = now
	case now.Sub(d.admitAllSince) >= floodEndDelay:
		*d = Detector{ProcessLimit: d.ProcessLimit, lastSampleAt: now}
	}
}

// updateCapacity sets the server's capacity to its process limit or, if that is unknown, to the most sessions seen so
// far.
func (d *Detector) updateCapacity(c Sample) {
	if d.state.Capacity = max(d.state.Capacity, c.Accepted); d.ProcessLimit > 0 {
		d.state.Capacity = d.ProcessLimit
	}
}
