package flood

import (
	"math"
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// This file computes how many unknown clients the BPF program admits during a flood. Clients have one of four
// priorities (see priorities.go), and the share of a priority is the probability that one of its SYNs is admitted.
//
// Each priority has a quota of sessions. It may use what the higher priorities leave, and has a guaranteed part that
// they cannot take. Its share rises while it holds less than its quota, and falls while it holds more. Only sessions
// are counted, never SYNs, because those can be spoofed.
//
// Exim, Sendmail and postscreen reject excess clients, so the BPF program admits only a limited number of retransmitted
// SYNs for them. Repeated spoofed SYNs can use up that number, and then only a client's first SYN has a chance.

// guaranteedFraction is the part of the unknown clients' sessions that higher priorities cannot take from a priority.
var guaranteedFraction = [bpf.Priorities]float64{
	bpf.PriorityHigh:   0.1,
	bpf.PriorityNormal: 0.25,
	bpf.PriorityLow:    0.1,
}

// A share is the output of a proportional-integral controller. The controller's error is the unused part of the quota,
// as a fraction of the mail server's capacity. It multiplies the share instead of adding to it, because anything from
// a few to millions of clients may be waiting.
//
// Higher gains make the share oscillate, because a stalled session holds its process for several seconds.
const (
	proportionalGain   = 3
	integralGain       = 1.25 // per second; at maxError, a share doubles every second
	minError, maxError = -0.3, 0.6

	initialShare = 1. / 8
	minShare     = 1. / (1 << 17)
	fullShare    = 1 // admits all clients
)

// shareController holds the state of the controller of one priority.
type shareController struct{ integral float64 }

// update processes a sample in which the given fraction of the server's capacity was left of the quota, and returns the
// new share.
func (c *shareController) update(elapsed time.Duration, unused float64) float64 {
	deviation := min(max(unused, minError), maxError)
	c.integral *= math.Exp(integralGain * deviation * min(elapsed, maxSampleTime).Seconds())
	c.integral = min(max(c.integral, minShare), fullShare)
	return min(c.integral*math.Exp(proportionalGain*deviation), fullShare)
}

// quotas divides a total number of sessions among the priorities, given how many each of them holds. From the highest
// priority down, each gets what is left, less the part of their guarantees that the lower priorities are using. With a
// total of 80 and 60 sessions of normal priority only, the highest priority may have 60, because 20 are guaranteed to
// the normal one.
func quotas(total float64, held [bpf.Priorities]int) (quota [bpf.Priorities]float64) {
	left := total
	for p := range quota {
		quota[p] = left
		for lower := p + 1; lower < bpf.Priorities; lower++ {
			quota[p] -= min(float64(held[lower]), guaranteedFraction[lower]*total)
		}
		quota[p] = max(quota[p], guaranteedFraction[p]*total)
		left -= min(float64(held[p]), quota[p])
	}
	return quota
}

// A capacityPlan holds the limits that depend on what a mail server does when it is full. All are fractions of its
// capacity, and count the sessions of all clients. A value above 1 includes connections in the accept queue.
type capacityPlan struct {
	target float64                 // load that admission control aims for
	burst  [bpf.Priorities]float64 // load up to which the retransmissions of each priority are favored
	max    float64                 // load to which evictions reduce the sessions if known senders cannot get in
}

var (
	// If the server has an accept queue, a burst should wait there, because a sender waits minutes for a greeting, but
	// only seconds for a connection. The queue is at least as long as the process limit, and unknown clients may use
	// half of that. The rest stays free for known senders.
	planWithQueue = capacityPlan{target: 0.85, burst: [...]float64{1.5, 1.35, 1.12, 1.12}, max: 0.92}
	// If the server rejects excess clients, it must never become full.
	planWithoutQueue = capacityPlan{target: 0.75, burst: [...]float64{0.85, 0.85, 0.8, 0.8}, max: 0.92}
	// postscreen shortens its greet wait from when it is 90% full until it is 70% full, and then passes three times as
	// many clients. Senders in its cache need no room in it.
	planWithPostscreen = capacityPlan{target: 0.85, burst: [...]float64{0.96, 0.94, 0.9, 0.9}, max: 0.97}
)

// maxFirstSYNShare limits the odds of a first SYN with Exim and Sendmail. The BPF program does not count the first SYNs
// that it admits, so a burst of them would fill the server and make it reject known senders. It does count
// retransmissions, which can therefore use the remaining room.
const maxFirstSYNShare = 1. / 16

// minUnknownFraction is the part of the server's capacity that unknown clients get even if known senders use the rest.
const minUnknownFraction = 0.25

// unknownSessions returns how many sessions unknown clients may hold, if all clients may hold the given fraction of the
// capacity.
func unknownSessions(fraction float64, capacity int, sample Sample) float64 {
	// The load of known and exempt clients. It omits the sessions in the emptier of postscreen's two stages.
	others := sample.load() + sample.Queued - sample.UnknownClientSessions
	return max(fraction*float64(capacity)-float64(others), minUnknownFraction*float64(capacity))
}

// admissionLimit returns the settings of the BPF program for one priority with the given share.
func (d *Detector) admissionLimit(p bpf.Priority, share float64, sample Sample) bpf.AdmissionLimit {
	capacity := d.state.Capacity
	burst := d.plan().burst[p]

	// A server with an accept queue is protected by limiting the length of that queue.
	if !d.RejectsExcess {
		queue := max(1, int((burst-1)*float64(capacity)))
		return bpf.AdmissionLimit{Share: share, Queue: queue, Retries: math.MaxInt32}
	}

	// Any other server is protected by admitting no more retransmissions than it has room for.
	if float64(sample.Held[p]) < guaranteedFraction[p]*float64(sample.UnknownClientSessions) {
		// Otherwise the bursts of higher priorities would keep this one from its guaranteed part.
		burst = d.plan().burst[bpf.PriorityHighest]
	}
	room := int(unknownSessions(burst, capacity, sample)) - sample.UnknownClientSessions
	if d.Screens && p < bpf.PriorityNormal {
		// A client with a raised priority needs room only in postscreen. If the smtpd processes are full, other
		// clients are evicted for it.
		room = int(burst*float64(capacity)) - sample.Screened - sample.Queued
	}
	if room <= 0 {
		return bpf.AdmissionLimit{} // admits no client
	}

	if !d.Screens && p == bpf.PriorityNormal {
		share = min(share, maxFirstSYNShare)
	}
	return bpf.AdmissionLimit{Share: share, Retries: room}
}

// plan returns the limits for the kind of mail server.
func (d *Detector) plan() capacityPlan {
	switch {
	case d.Screens:
		return planWithPostscreen
	case d.RejectsExcess:
		return planWithoutQueue
	}
	return planWithQueue
}
