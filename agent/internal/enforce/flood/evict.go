package flood

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
)

const (
	maxSessionsPerUnknownClient = 2 // maximum number of concurrent sessions of an unknown client during a flood
	// During a flood, the session limit of a known sender is the larger of minKnownSenderSessionLimit and the server's
	// process limit divided by knownSenderProcessDivisor.
	minKnownSenderSessionLimit = 20
	knownSenderProcessDivisor  = 10

	maxQueueTime = 300 * time.Millisecond // time in the accept queue after which a connection may be closed
)

// idleLimits holds how long an unknown client may be idle while unknown clients occupy many server processes.
type idleLimits struct {
	congested time.Duration // idle limit while unknown clients hold more processes than State.SoftLimit
	contended time.Duration // idle limit while unknown clients exceed State.HardLimit and other clients are waiting
}

// Legitimate senders respond to the greeting immediately, but may pause between commands for a sender verification
// callout or a DNS lookup. The idle limits are therefore longer after HELO. In a simulation with 300 idle clients that
// used the same limits before and after HELO, 5 seconds (congested) and 2 seconds (contended) disconnected a third of
// such slow senders, and 10 and 2 seconds disconnected a tenth. With a single limit of 10 seconds, known senders had to
// wait for 10 seconds.
var (
	idleLimitsBeforeHelo = idleLimits{3 * time.Second, time.Second}
	idleLimitsAfterHelo  = idleLimits{10 * time.Second, 2 * time.Second}
)

func idleLimitsFor(s sessions.Session) idleLimits {
	if s.SentData {
		return idleLimitsAfterHelo
	}
	return idleLimitsBeforeHelo
}

// selectEvictions returns the sessions to close during a flood so that known senders find a free process:
//
//   - Sessions above the limit of their source. Up to twice the limit may stay while a message is in transfer.
//   - Unknown clients that have been queued for long, except the oldest few. The accept queue is FIFO, so they would
//     delay known senders.
//   - Unknown clients that are idle while other clients need their process.
func selectEvictions(bySource map[netip.Prefix]*sourceSessions, state State, contended bool) (list []sessions.Session) {
	var unknown, queue []sessions.Session // sessions of unknown clients that were accepted, and that have been queued too long
	for _, g := range bySource {
		limit := cmp.Or(g.maxSessions, maxSessionsPerUnknownClient)
		if g.class == knownSender {
			limit = max(minKnownSenderSessionLimit, state.Capacity/knownSenderProcessDivisor)
		}
		accepted := 0
		for _, s := range g.sessions {
			if s.Accepted {
				accepted++
			}
			switch {
			case s.Accepted && accepted > limit && (g.class == unknownClient || contended) && (accepted > 2*limit || !isBusy(s)):
				list = append(list, s)
			case g.class == knownSender:
			case s.Accepted:
				unknown = append(unknown, s)
			case s.QueueTime >= maxQueueTime:
				queue = append(queue, s)
			}
		}
	}
	list = append(list, queueTail(queue, state.MaxQueued())...)
	if len(unknown) <= state.SoftLimit() {
		return list
	}
	excess := 0
	if contended {
		excess = len(unknown) - state.HardLimit()
	}
	return append(list, selectIdleSessions(unknown, excess)...)
}

// queueTail returns the queued sessions other than the n that have waited longest.
func queueTail(queue []sessions.Session, n int) []sessions.Session {
	slices.SortFunc(queue, func(a, b sessions.Session) int { return cmp.Compare(b.QueueTime, a.QueueTime) })
	return queue[min(n, len(queue)):]
}

// isBusy reports whether a client is sending data or waiting for the mail server's reply. Closing such a session could
// cause the message to be sent twice.
func isBusy(s sessions.Session) bool { return s.SentData && s.IdleTime == 0 }

// selectIdleSessions returns the sessions of unknown clients that have been idle for too long. The limit is
// idleLimits.congested, except that the shorter idleLimits.contended applies to the most idle sessions. The excess
// argument is the number of those sessions.
func selectIdleSessions(unknown []sessions.Session, excess int) (list []sessions.Session) {
	slices.SortFunc(unknown, func(a, b sessions.Session) int {
		return cmp.Compare(b.IdleTime-idleLimitsFor(b).contended, a.IdleTime-idleLimitsFor(a).contended)
	})
	for i, s := range unknown {
		if p := idleLimitsFor(s); s.IdleTime >= p.congested || i < excess && s.IdleTime >= p.contended {
			list = append(list, s)
		}
	}
	return list
}
