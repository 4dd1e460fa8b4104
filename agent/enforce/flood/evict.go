package flood

import (
	"cmp"
	"slices"
	"time"
)

// This file selects the sessions to close. There are three kinds:
//
//   - Stalled sessions of unknown clients, during a flood. A session has stalled when it has used up its allowance,
//     the time for which it may keep the server waiting (see progress.go).
//   - Excess sessions of unknown clients, during a flood in which known senders cannot get in.
//   - Idle sessions of known senders and exempt clients, while the server is full.

const (
	// One stalled session per slowSessionDivisor processes may exceed its allowance by up to maxOverrun. A slow
	// legitimate sender is therefore closed only if many sessions are slower or less likely to be legitimate.
	slowSessionDivisor = 10
	maxOverrun         = 30 * time.Second
	// After maxSilence without data, a session is idle. If its client has no mail server's name, it may no longer
	// exceed its allowance either.
	maxSilence = 9 * time.Second

	// If a connection has waited in the accept queue for maxQueueTime, the queue counts as not moving.
	maxQueueTime = 3 * time.Second
)

// selectEvictions returns the sessions to close in a flood: those that have stalled, and those that take the room of
// known senders. Only the first kind is the client's fault.
func (d *Detector) selectEvictions(all []*session) (stalled, excess []*session) {
	stalled = d.selectStalled(all)
	rest := without(all, stalled)

	if d.RejectsExcess || d.isQueueStuck(rest) {
		// postscreen and the smtpd processes behind it have separate limits.
		var inPostscreen, inSMTPD []*session
		for _, s := range rest {
			if s.screened {
				inPostscreen = append(inPostscreen, s)
			} else {
				inSMTPD = append(inSMTPD, s)
			}
		}
		excess = slices.Concat(d.selectExcess(inPostscreen), d.selectExcess(inSMTPD))
	}
	return stalled, excess
}

// selectStalled returns the stalled sessions, except for the few that are most likely to be legitimate.
func (d *Detector) selectStalled(all []*session) (selected []*session) {
	var slow []*session // stalled sessions that may be kept
	for _, s := range all {
		isSilent := s.silence() >= maxSilence
		switch {
		case s.class != unknownClient || !s.isStalled(): // not a candidate
		case s.allowance < -maxOverrun, isSilent && s.name != serverName:
			selected = append(selected, s)
		default:
			slow = append(slow, s)
		}
	}

	// Sort the most legitimate first: those that have sent data, have a high priority, and have exceeded the least.
	slices.SortFunc(slow, func(a, b *session) int {
		return cmp.Or(
			trueFirst(a.SentData, b.SentData),
			cmp.Compare(a.currentPriority(), b.currentPriority()),
			cmp.Compare(b.allowance, a.allowance),
		)
	})
	kept := min(len(slow), d.state.Capacity/slowSessionDivisor)
	return append(selected, slow[kept:]...)
}

// selectIdle returns up to needed idle or stalled sessions of known senders and exempt clients, to make room for
// waiting clients. As with unknown clients, one per slowSessionDivisor processes may stay. An exempt client may be a
// proxy, so its sessions are selected only if they are idle.
func selectIdle(all []*session, capacity, needed int) (candidates []*session) {
	for _, s := range all {
		isIdle := s.turn == clientTurn && s.silence() >= maxSilence
		isIdleAndKnown := isIdle && s.class != unknownClient
		isStalledSender := s.class == knownSender && s.isStalled() && !s.isTransferring()
		if isIdleAndKnown || isStalledSender {
			candidates = append(candidates, s)
		}
	}

	// Begin with the clients that have the most sessions.
	sessionCount := countBySource(all)
	slices.SortFunc(candidates, func(a, b *session) int {
		return cmp.Or(
			cmp.Compare(sessionCount[b.source], sessionCount[a.source]),
			cmp.Compare(a.allowance, b.allowance),
		)
	})
	surplus := len(candidates) - capacity/slowSessionDivisor
	count := max(0, min(needed, surplus))
	return candidates[:count]
}

// isQueueStuck reports whether the accept queue holds up known senders. That is so if it hardly moves, and either has a
// known sender in it or may have no room for one.
func (d *Detector) isQueueStuck(all []*session) bool {
	var longestWait time.Duration
	queued := 0
	hasKnown := false
	for _, s := range all {
		if !s.Accepted {
			queued++
			longestWait = max(longestWait, s.QueueTime)
			hasKnown = hasKnown || s.class != unknownClient
		}
	}

	// The queue has room for at least one connection per process. It may be full once three quarters of that are used.
	mayBeFull := 4*queued > 3*d.state.Capacity
	return longestWait >= maxQueueTime && (hasKnown || mayBeFull)
}

// selectExcess returns the sessions to close so that the server has room for known senders. It never selects a
// session that awaits the reply to a command. It selects the other sessions of unknown clients in this order:
//
//  1. Stalled sessions.
//  2. Clients with the lowest priority.
//  3. Clients with the most sessions.
//  4. Clients that have not been greeted yet, the newest first, so that the others can finish.
//  5. The sessions with the smallest allowance.
func (d *Detector) selectExcess(all []*session) []*session {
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

	sessionCount := countBySource(all)
	slices.SortFunc(candidates, func(a, b *session) int {
		return cmp.Or(
			trueFirst(a.isStalled(), b.isStalled()),
			cmp.Compare(b.currentPriority(), a.currentPriority()),
			cmp.Compare(sessionCount[b.source], sessionCount[a.source]),
			trueFirst(a.turn != clientTurn, b.turn != clientTurn),
			cmp.Compare(a.allowance, b.allowance),
			cmp.Compare(a.SinceReceived, b.SinceReceived), // the age of a connection without data from the client
		)
	})

	sample := Sample{Accepted: len(all), UnknownClientSessions: unknown}
	limit := unknownSessions(d.plan().max, d.state.Capacity, sample)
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
