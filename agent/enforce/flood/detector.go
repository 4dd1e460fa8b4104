package flood

import (
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// This file detects that unknown clients are overloading the mail server, and that they have stopped.
//
// An unknown client is one that is neither a known sender nor exempt from blocks. The mail server is full when all its
// processes are busy and its accept queue does not shrink. A flood starts in either of two cases, provided that most
// sessions bring no mail:
//
//   - The server is full, and most sessions belong to unknown clients.
//   - The server is congested: after a sudden burst, unknown clients have sessions for three quarters of the
//     processes, and their number does not fall.
//
// During a flood, the BPF program admits only a share of the unknown clients (admission control; see shares.go). The
// flood ends when, for 30 seconds, few sessions have stalled, and unknown clients have brought mail or stayed within
// their quotas.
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
	// floodEndDelay is the time without signs of a flood after which it ends.
	floodEndDelay = 30 * time.Second
	// A flood that has started because of Sample.MayBeFlood ends after confirmationTime, unless a sample has shown by
	// then that most sessions bring no mail.
	confirmationTime = 6 * time.Second

	// A flood continues while one session per stallDivisor processes stalls in floodEndDelay. Without flood control,
	// each would stay until the mail server's timeout of five minutes, and together they would fill it again.
	stallDivisor = 10

	// congestedFraction is the part of the process limit from which a burst of unknown clients counts as congestion.
	congestedFraction = 0.75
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
	Accepted              int  // sessions that a server process has accepted
	Screened              int  // accepted sessions that are in postscreen's greet wait
	AwaitingReply         int  // accepted sessions that are waiting for the server's reply
	RecentlyReplied       int  // accepted sessions in which the server replied recently
	Queued                int  // connections in the accept queue
	Full                  bool // the server is at or near its process limit, and rejects or queues further clients
	UnknownClientSessions int  // accepted and queued sessions of unknown clients
	OnlyBusy              bool // most sessions bring mail, or may still do so
	MayBeFlood            bool // admission control should start although the server may be only busy

	LongestQueueTime time.Duration // of the connections in the accept queue

	// The following fields are needed only during a flood.
	Held    [bpf.Priorities]int // UnknownClientSessions, by the priority with which they were admitted
	Stalled int                 // sessions that are closed because they make no progress
}

// load returns the accepted sessions that count against the mail server's limit. postscreen and the smtpd processes
// behind it each have their own limit, so only the fuller of them counts.
func (s Sample) load() int { return max(s.Screened, s.Accepted-s.Screened) }

// State describes whether a flood is in progress and which unknown clients to admit.
type State struct {
	FloodStart time.Time // start of the flood; zero if there is none
	Capacity   int       // maximum number of concurrent sessions of the mail server
	Limits     [bpf.Priorities]bpf.AdmissionLimit
}

// Active reports whether a flood is in progress.
func (s State) Active() bool { return !s.FloodStart.IsZero() }

// Detector detects floods in a series of samples and computes the admission rate. The zero value is ready to use. It is
// not safe for concurrent use.
type Detector struct {
	ProcessLimit  int  // process limit of the mail server; if 0, the observed maximum is used
	RejectsExcess bool // the mail server rejects clients when it is full
	Screens       bool // the mail server is postscreen

	state              State
	lastSampleAt       time.Time // time of the last sample
	queue              queueMonitor
	congestedSamples   int // number of consecutive samples for which isCongested returned true
	lastUnknownClients int // sessions of unknown clients in the last sample

	shares      [bpf.Priorities]shareController
	isConfirmed bool      // a sample of this flood has shown that most sessions bring no mail
	quietSince  time.Time // time of the last sign that the flood continues
	quietStalls int       // stalled sessions since quietSince
}

// Active reports whether a flood is in progress.
func (d *Detector) Active() bool { return d.state.Active() }

// Reset ends a flood and forgets all samples.
func (d *Detector) Reset() {
	*d = Detector{ProcessLimit: d.ProcessLimit, RejectsExcess: d.RejectsExcess, Screens: d.Screens}
}

// Observe processes a sample and returns the state that applies until the next one.
func (d *Detector) Observe(now time.Time, sample Sample) State {
	if !d.Active() {
		hasBegun := d.watchForFlood(now, sample)
		if !hasBegun {
			return d.state
		}

		d.Reset()
		d.state.FloodStart = now
		d.lastSampleAt = now
		d.quietSince = now
		for p := range d.shares {
			d.shares[p].integral = initialShare
		}
	}

	d.controlFlood(now, sample)
	return d.state
}

// watchForFlood records a sample that was taken outside a flood, and reports whether one has begun.
func (d *Detector) watchForFlood(now time.Time, sample Sample) (hasBegun bool) {
	isOverloaded := d.queue.observe(now, sample, d.ProcessLimit)
	if d.isCongested(now, sample) {
		d.congestedSamples++
	} else {
		d.congestedSamples = 0
	}
	d.lastUnknownClients = sample.UnknownClientSessions

	mostlyUnknown := 2*sample.UnknownClientSessions > sample.Accepted+sample.Queued
	isFullOfUnknown := (isOverloaded || sample.Full) && mostlyUnknown
	staysCongested := d.congestedSamples >= minCongestedSamples
	mayBeAttack := !sample.OnlyBusy || sample.MayBeFlood
	return mayBeAttack && (isFullOfUnknown || staysCongested)
}

// isCongested reports whether a sudden burst of unknown clients has sessions for most processes, and is not shrinking.
// A burst during or just after a hang of the server does not count.
func (d *Detector) isCongested(now time.Time, sample Sample) bool {
	isLarge := d.ProcessLimit > 0 && sample.UnknownClientSessions >= int(congestedFraction*float64(d.ProcessLimit))
	isShrinking := float64(sample.UnknownClientSessions) <= burstDrainRatio*float64(d.lastUnknownClients)
	isExplainedByHang := d.queue.isHung(now) || now.Sub(d.queue.resumedAt) < hangRecoveryTime
	return d.queue.isBurst && isLarge && !isShrinking && !isExplainedByHang
}

// controlFlood adjusts admission control during a flood, and ends the flood once it has subsided.
func (d *Detector) controlFlood(now time.Time, sample Sample) {
	elapsed := now.Sub(d.lastSampleAt)
	d.lastSampleAt = now

	capacity := d.ProcessLimit
	// Without a known process limit, the capacity is the most sessions that the server has had in this flood.
	if capacity == 0 {
		capacity = max(d.state.Capacity, sample.Accepted, 1)
	}
	d.state.Capacity = capacity

	// Move the share of each priority towards the value at which its clients just fill their quota.
	admitsAll := true
	anyExceedsQuota := false
	total := unknownSessions(d.plan().target, capacity, sample)
	for p, quota := range quotas(total, sample.Held) {
		unused := quota - float64(sample.Held[p])
		change := unused / float64(capacity)
		hasRoom := d.admissionLimit(bpf.Priority(p), fullShare, sample).Retries != 0
		if !hasRoom {
			// If the share rose now, too many clients would be admitted as soon as there is room.
			change = min(change, 0)
		}
		share := d.shares[p].update(elapsed, change)
		d.state.Limits[p] = d.admissionLimit(bpf.Priority(p), share, sample)

		anyExceedsQuota = anyExceedsQuota || unused < 0
		admitsAll = admitsAll && share == fullShare
	}

	// End the flood if it was never confirmed, or if there has been no sign of it for floodEndDelay.
	d.quietStalls += sample.Stalled
	d.isConfirmed = d.isConfirmed || !sample.OnlyBusy
	hasManyStalls := d.quietStalls*stallDivisor >= capacity
	hasSubsided := admitsAll || sample.OnlyBusy
	switch {
	case !d.isConfirmed && now.Sub(d.state.FloodStart) >= confirmationTime:
		d.Reset()
	case hasManyStalls, anyExceedsQuota && !sample.OnlyBusy: // the flood continues
		d.quietSince = now
		d.quietStalls = 0
	case hasSubsided && now.Sub(d.quietSince) >= floodEndDelay:
		d.Reset()
	}
}
