package flood

import (
	"cmp"
	"slices"
	"time"
)

// This file selects the sessions to close.

const (
	// One stalled session per slowSessionDivisor processes may exceed its allowance by up to maxOverrun. A slow
	// legitimate sender is therefore closed only if many sessions are slower or less likely to be legitimate.
	slowSessionDivisor = 10
	maxOverrun         = 30 * time.Second
	// maxSilence ends the overrun of a client without a mail server's name. Any session counts as idle after it.
	maxSilence = 9 * time.Second

	// maxQueueTime is the time in the accept queue from which the mail server is not working through that queue.
	maxQueueTime = 3 * time.Second
)

// sessionLimits holds the settings of a port group that determine which sessions are closed.
type sessionLimits struct {
	capacity      int
	maxLoad       float64 // see capacityPlan.max
	rejectsExcess bool
}

// sessionLimits returns the limits that apply during a flood.
func (d *Detector) sessionLimits() sessionLimits {
	return sessionLimits{capacity: d.state.Capacity, maxLoad: d.plan().max, rejectsExcess: d.RejectsExcess}
}

// selectEvictions returns the sessions to close in a flood: those that have stalled, and those that take the room of
// known senders. Only the first kind is the client's fault.
func (l sessionLimits) selectEvictions(all []*session) (stalled, excess []*session) {
	stalled = l.selectStalled(all)
	rest := without(all, stalled)

	if l.rejectsExcess || l.isQueueStuck(rest) {
		stages := map[bool][]*session{} // postscreen and smtpd have separate limits
		for _, s := range rest {
			stages[s.screened] = append(stages[s.screened], s)
		}
		excess = slices.Concat(l.selectOverTotal(stages[true]), l.selectOverTotal(stages[false]))
	}
	return stalled, excess
}

// selectStalled returns the stalled sessions, except for the few that are most likely to be legitimate.
func (l sessionLimits) selectStalled(all []*session) (list []*session) {
	var slow []*session
	for _, s := range all {
		isSilent := s.silence() >= maxSilence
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

// silence returns the time since either side last sent data.
func (s *session) silence() time.Duration { return min(s.SinceLastReply, s.SinceReceived) }

// selectIdle returns the sessions of known and exempt clients that give way to the given number of other clients. As
// with unknown clients, a few idle ones may stay. An exempt client may be a proxy, whose slow sessions stay too.
func selectIdle(all []*session, capacity, needed int) (list []*session) {
	for _, s := range all {
		isIdle := s.turn == clientTurn && s.silence() >= maxSilence
		isIdleAndKnown := isIdle && s.class != unknownClient
		isStalledSender := s.class == knownSender && s.isStalled() && !s.isTransferring()
		if isIdleAndKnown || isStalledSender {
			list = append(list, s)
		}
	}

	held := countBySource(all)
	slices.SortFunc(list, func(a, b *session) int {
		return cmp.Or(cmp.Compare(held[b.source], held[a.source]), cmp.Compare(a.allowance, b.allowance))
	})
	surplus := len(list) - capacity/slowSessionDivisor
	return list[:max(0, min(needed, surplus))]
}

// isQueueStuck reports whether the accept queue holds up known senders. That is so if it hardly moves, and either has a
// known sender in it or may have no room for one.
func (l sessionLimits) isQueueStuck(all []*session) bool {
	var longestWait time.Duration
	length := 0
	hasKnown := false
	for _, s := range all {
		if !s.Accepted {
			length++
			longestWait = max(longestWait, s.QueueTime)
			hasKnown = hasKnown || s.class != unknownClient
		}
	}

	mayBeFull := 4*length > 3*l.capacity
	return longestWait >= maxQueueTime && (hasKnown || mayBeFull)
}

// selectOverTotal returns the sessions to close so that the server has room for known senders. It never selects a
// session that awaits the reply to a command. It selects the other sessions of unknown clients in this order:
//
//  1. Stalled sessions.
//  2. Clients with the lowest priority.
//  3. Clients with the most sessions.
//  4. Clients that have not been greeted yet, the newest first, so that the others can finish.
//  5. The sessions with the smallest allowance.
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

	held := countBySource(all)
	slices.SortFunc(candidates, func(a, b *session) int {
		return cmp.Or(
			trueFirst(a.isStalled(), b.isStalled()),
			cmp.Compare(b.currentPriority(), a.currentPriority()),
			cmp.Compare(held[b.source], held[a.source]),
			trueFirst(a.turn != clientTurn, b.turn != clientTurn),
			cmp.Compare(a.allowance, b.allowance),
			cmp.Compare(a.SinceReceived, b.SinceReceived), // the age of a connection without data from the client
		)
	})

	limit := unknownSessions(l.maxLoad, l.capacity, Sample{Accepted: len(all), UnknownClientSessions: unknown})
	excess := max(0, unknown-int(limit))
	return candidates[:min(len(candidates), excess)]
}

// trueFirst is a comparison function that sorts true before false.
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
