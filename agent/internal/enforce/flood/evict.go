package flood

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

// This file selects the sessions to close during a flood.

const (
	maxSessionsPerUnknownClient = 2 // maximum number of concurrent sessions of an unknown client during a flood
	// During a flood, a known sender may have minKnownSenderSessionLimit concurrent sessions, or one for every
	// knownSenderProcessDivisor processes of the mail server, whichever is more.
	minKnownSenderSessionLimit = 20
	knownSenderProcessDivisor  = 10

	// One stalled session per slowSessionDivisor processes may exceed its allowance by up to maxOverrun. A slow
	// legitimate sender is therefore closed only if many sessions are slower or less likely to be legitimate.
	slowSessionDivisor = 10
	maxOverrun         = 30 * time.Second
	// maxSilence ends the overrun of a client without a mail server's name. It is below Postfix's timeout under stress,
	// because a session that Postfix closes does not count against its client.
	maxSilence = 9 * time.Second

	// maxQueueTime is the time in the accept queue from which the mail server is not working through that queue.
	maxQueueTime = 3 * time.Second
)

// sessionLimits holds the settings of a port group that determine which sessions are closed.
type sessionLimits struct {
	capacity      int
	perClient     int     // concurrent sessions of an unknown client
	maxLoad       float64 // see capacityPlan.max
	rejectsExcess bool
}

// sessionLimits returns the limits that apply during a flood.
func (d *Detector) sessionLimits(perClient int) sessionLimits {
	return sessionLimits{capacity: d.state.Capacity, perClient: perClient, maxLoad: d.plan().max, rejectsExcess: d.RejectsExcess}
}

// selectEvictions returns the sessions to close: those that have stalled, and those that exceed a limit. Only the first
// kind is the client's fault.
func (l sessionLimits) selectEvictions(all []*session, c Sample) (stalled, excess []*session) {
	stalled = l.selectStalled(all)
	rest := without(all, stalled)
	excess = l.selectOverClientLimit(rest, c.Queued > 0 || c.Full)
	if l.rejectsExcess || l.isQueueStuck(rest) {
		stages := map[bool][]*session{} // postscreen and smtpd have separate limits
		for _, s := range without(rest, excess) {
			stages[s.screened] = append(stages[s.screened], s)
		}
		excess = slices.Concat(excess, l.selectOverTotal(stages[true]), l.selectOverTotal(stages[false]))
	}
	return stalled, excess
}

// selectStalled returns the stalled sessions, except for the few that are most likely to be legitimate.
func (l sessionLimits) selectStalled(all []*session) (list []*session) {
	var slow []*session
	for _, s := range all {
		isSilent := min(s.SinceLastReply, s.SinceReceived) >= maxSilence
		switch {
		case s.class != unknownClient || !s.isStalled():
		case s.allowance < -maxOverrun, isSilent && s.name != serverName:
			list = append(list, s)
		default:
			slow = append(slow, s)
		}
	}
	slices.SortFunc(slow, func(a, b *session) int {
		return cmp.Or(
			trueFirst(a.SentData, b.SentData),
			cmp.Compare(a.currentPriority(), b.currentPriority()),
			cmp.Compare(b.allowance, a.allowance),
		)
	})
	kept := min(len(slow), l.capacity/slowSessionDivisor)
	return append(list, slow[kept:]...)
}

// selectOverClientLimit returns the sessions that exceed the limit per source. A source may keep up to twice as many if
// they are transferring a message. The limit of a known sender applies only if other clients are waiting.
func (l sessionLimits) selectOverClientLimit(all []*session, othersWait bool) (list []*session) {
	accepted := map[netip.Prefix]int{}
	for _, s := range all {
		if !s.Accepted || s.class == exemptClient || s.class == knownSender && !othersWait {
			continue
		}
		limit := l.perClient
		if s.class == knownSender {
			limit = max(minKnownSenderSessionLimit, l.capacity/knownSenderProcessDivisor)
		}
		accepted[s.source]++
		if n := accepted[s.source]; n > 2*limit || n > limit && !s.isBusy() {
			list = append(list, s)
		}
	}
	return list
}

// isBusy reports whether a client is sending data or waiting for the mail server's reply.
func (s *session) isBusy() bool { return s.SentData && s.IdleTime == 0 }

// isQueueStuck reports whether the accept queue holds up known senders. That is so if it hardly moves, and either has a
// known sender in it or may have no room for one.
func (l sessionLimits) isQueueStuck(all []*session) bool {
	var longestWait time.Duration
	length, hasKnown := 0, false
	for _, s := range all {
		if !s.Accepted {
			length++
			longestWait = max(longestWait, s.QueueTime)
			hasKnown = hasKnown || s.class != unknownClient
		}
	}
	return longestWait >= maxQueueTime && (hasKnown || 4*length > 3*l.capacity)
}

// selectOverTotal returns the sessions to close so that the server has room for known senders. It never selects a session
// that awaits the reply to a command. It selects the other sessions of unknown clients in this order:
//
//  1. Stalled sessions.
//  2. Clients with the lowest priority.
//  3. Clients that have not been greeted yet, the newest first, so that the others can finish.
//  4. The sessions with the smallest allowance.
func (l sessionLimits) selectOverTotal(all []*session) []*session {
	var candidates []*session
	unknown := 0
	for _, s := range all {
		if s.class != unknownClient {
			continue
		}
		unknown++
		if s.turn == clientTurn || !s.SentData {
			candidates = append(candidates, s)
		}
	}
	slices.SortFunc(candidates, func(a, b *session) int {
		return cmp.Or(
			trueFirst(a.isStalled(), b.isStalled()),
			cmp.Compare(b.currentPriority(), a.currentPriority()),
			trueFirst(a.turn != clientTurn, b.turn != clientTurn),
			cmp.Compare(a.allowance, b.allowance),
			cmp.Compare(a.SinceReceived, b.SinceReceived), // the age of a connection without data from the client
		)
	})
	limit := unknownSessions(l.maxLoad, l.capacity, Sample{Accepted: len(all), UnknownClientSessions: unknown})
	return candidates[:min(len(candidates), max(0, unknown-int(limit)))]
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// without returns the sessions of all that are not in remove.
func without(all, remove []*session) []*session {
	removed := make(map[*session]bool, len(remove))
	for _, s := range remove {
		removed[s] = true
	}
	return slices.DeleteFunc(slices.Clone(all), func(s *session) bool { return removed[s] })
}
