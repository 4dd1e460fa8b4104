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
	// During a flood, a known sender may have minKnownSenderSessionLimit concurrent sessions, or one for every
	// knownSenderProcessDivisor processes of the mail server, whichever is more.
	minKnownSenderSessionLimit = 20
	knownSenderProcessDivisor  = 10

	maxQueueTime = 300 * time.Millisecond // time in the accept queue after which a connection may be closed
)

// idleLimits holds how long an unknown client may be idle while unknown clients occupy many server processes.
type idleLimits struct {
	congested time.Duration // idle timeout while unknown clients hold over half of the processes
	// contended is the idle timeout while unknown clients hold over three quarters of the processes and clients are
	// waiting for one.
	contended time.Duration
}

// Legitimate senders respond to the greeting immediately, but may pause between commands for a sender verification
// callout or a DNS lookup. The idle limits are therefore longer after HELO.
//
// The values come from a simulation with 300 idle clients and the same limits before and after HELO. Limits of 5 s
// (congested) and 2 s (contended) disconnected a third of the slow legitimate senders, and 10 s and 2 s disconnected a
// tenth. With both limits at 10 s, known senders had to wait 10 s.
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

// pastIdleTimeout returns by how much a session has exceeded the shorter of its idle limits. It may be negative.
func pastIdleTimeout(s sessions.Session) time.Duration {
	return s.IdleTime - idleLimitsFor(s).contended
}

// selectEvictions returns the sessions to close during a flood so that known senders find a free process:
//
//   - Sessions that exceed the per-source session limit. A source may keep up to twice as many if they are transferring
//     a message.
//   - Connections of unknown clients that have been in the accept queue for long, except the oldest few. The queue is
//     FIFO, so they would delay known senders.
//   - Idle sessions of unknown clients, while their processes are needed for other clients.
func selectEvictions(bySource map[netip.Prefix]*sourceSessions, state State, contended bool) (list []sessions.Session) {
	// Collect the sessions of unknown clients: accepted ones in unknown, and those that have been queued too long in
	// queue.
	var unknown, queue []sessions.Session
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
	list = append(list, allButOldestSessions(queue, state.MaxQueued())...)
	if len(unknown) <= state.SoftLimit() {
		return list
	}
	excess := 0
	if contended {
		excess = len(unknown) - state.HardLimit()
	}
	return append(list, selectIdleSessions(unknown, excess)...)
}

// allButOldestSessions returns the queued sessions other than the n that have waited longest.
func allButOldestSessions(queue []sessions.Session, n int) []sessions.Session {
	slices.SortFunc(queue, func(a, b sessions.Session) int { return cmp.Compare(b.QueueTime, a.QueueTime) })
	return queue[min(n, len(queue)):]
}

// isBusy reports whether a client is sending data or waiting for the mail server's reply. Closing such a session could
// cause the message to be sent twice.
func isBusy(s sessions.Session) bool { return s.SentData && s.IdleTime == 0 }

// selectIdleSessions returns the sessions of unknown clients that have been idle for too long. The excess argument is
// the number of sessions by which unknown clients exceed their quota. That many of the most idle sessions get the short
// timeout, idleLimits.contended, and the rest get idleLimits.congested.
func selectIdleSessions(unknown []sessions.Session, excess int) (list []sessions.Session) {
	slices.SortFunc(unknown, func(a, b sessions.Session) int { return cmp.Compare(pastIdleTimeout(b), pastIdleTimeout(a)) })
	for i, s := range unknown {
		if p := idleLimitsFor(s); s.IdleTime >= p.congested || i < excess && s.IdleTime >= p.contended {
			list = append(list, s)
		}
	}
	return list
}
