package flood

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/bpf"
)

// This file measures how long each session keeps a mail server process waiting.
//
// A session has an allowance of time. The allowance shrinks while the server waits for the client, and grows with the
// data that the client sends. Commands are short, so they add next to nothing, whereas a message adds more than its
// transfer takes. A payment, which is an accepted message or a login, renews it. A session whose allowance is used up
// has stalled. For example:
//
//	the server sends its greeting           3 s are left
//	the client sends EHLO after a second    7 s are left, because its first data adds 5 s
//	the client sends nothing more           the session stalls 7 s later

const (
	firstCommandAllowance = 3 * time.Second // a sending server answers the greeting at once
	// dialogueAllowance is added with the client's first data. It covers the round trips of a distant client, and a
	// pause for a DNS lookup.
	dialogueAllowance = 5 * time.Second
	// minDataRate is the number of bytes that add a second, which is less than a telephone modem transfers.
	minDataRate = 2000
	// slowDataRate is the rate in bytes per second of the slowest legitimate transfer. It is the default of Postfix's
	// smtpd_min_data_rate.
	slowDataRate = 500

	maxAllowance = 30 * time.Second

	// unclearSlowdown is how many times longer the allowance lasts while it is unclear whose turn it is.
	unclearSlowdown = 8
	// maxSampleTime is the most time that one sample is taken to represent, in case the agent was paused.
	maxSampleTime = time.Second

	implicitTLSPort = 465 // the client sends first (RFC 8314)
)

// A turn tells which side of a session must send next.
type turn uint8

const (
	serverTurn turn = iota // the client waits for the server
	clientTurn             // the server waits for the client
	unclearTurn
)

// interpret sets the fields process, screened and turn of a session. If the state of the server's process is unknown,
// it relies on which side sent data last. greetWait is postscreen's greet wait, or 0.
func (s *session) interpret(process bpf.ProcessState, greetWait time.Duration) {
	// postscreen uses epoll, so its process state is unknown. It sends the first line of the greeting before the wait.
	mayBeScreened := greetWait > 0 && s.Accepted && process == bpf.ProcessUnknown && s.SentSegments <= 1
	s.screened = mayBeScreened && s.SinceLastReply <= greetWait+time.Second
	s.process = process

	switch {
	case !s.Accepted || s.screened || process == bpf.ProcessBusy:
		s.turn = serverTurn
	case !s.ServerSentData && s.Port != implicitTLSPort: // the server has not sent its greeting
		s.turn = unclearTurn // the server may be testing for pregreet, as with Sendmail's greet_pause
	case process == bpf.ProcessWaiting: // also with unread data, because urgent data does not wake the process
		s.turn = clientTurn
	case s.HasUnreadData:
		s.turn = serverTurn
	case mayBeScreened || s.IdleTime == 0: // an IdleTime of 0 means that the client sent data last
		s.turn = unclearTurn // the server may be slow, or may be waiting for the rest of a command
	default:
		s.turn = clientTurn
	}
}

// progress holds what is remembered about a session from one sample to the next.
type progress struct {
	// openedAt is the first sample of the connection. firstSeen is later if the connection has outlived an eviction;
	// see evictionTime.
	openedAt            time.Time
	firstSeen, lastSeen time.Time
	priority            bpf.Priority  // priority of the client when the session was first seen
	allowance           time.Duration // negative once it is used up
	waited              time.Duration // total time for which the server has waited for the client
	received            uint64        // bytes that have been added to the allowance

	renewedAt         time.Time // the payment that has last renewed the allowance
	receivedAtRenewal uint64    // value of received at that time
	mostSessions      int       // the most sessions that the client has held at a time
	isEvicted         bool      // flood control has closed the session, or charges it as if it had
}

// isStalled reports whether the session has used up its allowance, and is not waiting for the server.
func (s *session) isStalled() bool { return s.allowance < 0 && s.turn != serverTurn }

// transferTime returns how long a client may take to send the given number of bytes.
func transferTime(bytes uint64) time.Duration {
	return time.Duration(bytes) * (time.Second / minDataRate)
}

// wasted returns how long the server has waited, apart from the time that the client's data may take.
func (s *session) wasted() time.Duration { return max(0, s.waited-transferTime(s.BytesReceived)) }

// dialogueTime returns the wait that a client without mail may cause, as in a callout: a round trip for each reply and,
// once it has got past EHLO, the two seconds for which Postfix caches a connection.
func (s *session) dialogueTime() time.Duration {
	const roundTrip = 500 * time.Millisecond
	if s.SentSegments > 2 { // more than the greeting and the reply to EHLO
		return 4*roundTrip + 2*time.Second
	}
	return time.Duration(s.SentSegments) * roundTrip
}

// isTransferring reports whether the client may be sending a large message on a slow line. A client without a mail
// server's name must send twice as fast.
func (s *session) isTransferring() bool {
	rate := float64(slowDataRate)
	if s.name == noServerName {
		rate *= 2
	}
	return s.waited >= dialogueAllowance && float64(s.BytesReceived) >= rate*s.waited.Seconds()
}

// isClientAtFault reports whether the server was certainly waiting for the client. That is uncertain if data is still
// on its way, or if the server may be working on a pipelined command. An attacker that never acknowledges the greeting
// therefore gets no points. Neither does one that has sent data, if the state of the server's process is unknown.
func (s *session) isClientAtFault() bool {
	if s.turn != clientTurn || s.HasUnackedData || s.HasUnreadData {
		return false
	}
	return s.process == bpf.ProcessWaiting || !s.SentData
}

const (
	// An ended session is kept for recentTime, to predict whether the open ones will bring mail.
	recentTime = 10 * time.Second
	// A session that is still open evictionTime after its eviction counts as a new one, so that its client is blocked
	// even if the kernel cannot close connections.
	evictionTime = 5 * time.Second
)

// A progressTracker follows the sessions while the server is full or flooded. The zero value is ready to use.
type progressTracker struct {
	lastSampleAt   time.Time
	open           map[sessions.ID]*session // an evicted session keeps the state that it had then
	ended, settled []*session               // accepted sessions of unknown clients, before and after logDelay
}

// update attaches its progress to each session of a new sample, and advances it. It counts the sessions of unknown
// clients in sample.Held, and moves those that are gone to t.ended. It calls priorityOf for new sessions.
func (t *progressTracker) update(
	list []*session, sample *Sample, now time.Time, d *debts, priorityOf func(netip.Prefix) bpf.Priority,
) {
	sessionCount := countBySource(list)
	current := make(map[sessions.ID]*session, len(list))
	for _, s := range list {
		previous := t.open[s.ID]
		current[s.ID] = s
		paidAt := d.of(s.source).paidAt

		switch {
		case previous == nil, previous.isEvicted && now.Sub(previous.lastSeen) >= evictionTime:
			// The session is new, or counts as new. So far, only its current silence is known.
			s.progress = &progress{
				openedAt:  now,
				firstSeen: now,
				priority:  priorityOf(s.source),
				allowance: firstCommandAllowance,
			}
			if previous != nil {
				s.openedAt = previous.openedAt
			}
			s.advance(s.silence(), paidAt, now)
		case previous.isEvicted:
			// The session is being closed, so its state no longer changes.
			s.progress = previous.progress
			current[s.ID] = previous
		default:
			s.progress = previous.progress
			elapsed := min(now.Sub(t.lastSampleAt), maxSampleTime)
			s.advance(elapsed, paidAt, now)
		}

		s.mostSessions = max(s.mostSessions, sessionCount[s.source])
		if s.class == unknownClient {
			sample.Held[s.priority]++
		}
	}

	// A session has ended if it is gone, or if it has just been counted as a new one.
	for id, s := range t.open {
		hasEnded := current[id] == nil || current[id].progress != s.progress
		if hasEnded && s.Accepted && s.class == unknownClient {
			t.ended = append(t.ended, s)
		}
	}
	t.lastSampleAt = now
	t.open = current
}

// settle returns the sessions that ended at least logDelay ago, so that the log has had time to show whether they
// brought mail. It moves them from t.ended to t.settled, and so returns each session once.
func (t *progressTracker) settle(now time.Time) (newlySettled []*session) {
	var pending []*session
	for _, s := range t.ended {
		if now.Sub(s.lastSeen) < logDelay {
			pending = append(pending, s)
		} else {
			newlySettled = append(newlySettled, s)
		}
	}
	t.ended = pending

	t.settled = append(t.settled, newlySettled...)
	t.settled = slices.DeleteFunc(t.settled, func(s *session) bool { return now.Sub(s.lastSeen) > recentTime })
	return newlySettled
}

// advance credits the client's data and payment since the last sample, and charges the elapsed time.
func (s *session) advance(elapsed time.Duration, paidAt, now time.Time) {
	s.lastSeen = now
	if s.SentData {
		if s.received == 0 {
			s.allowance += dialogueAllowance
		}
		s.allowance = min(s.allowance+transferTime(s.BytesReceived-s.received), maxAllowance)
		s.received = s.BytesReceived
	}

	// The log does not show which session of a client has paid. A payment therefore renews each session that has sent
	// data since its last renewal.
	if paidAt.After(s.renewedAt) && s.received > s.receivedAtRenewal {
		s.allowance = max(s.allowance, firstCommandAllowance+dialogueAllowance)
		s.renewedAt = paidAt
		s.receivedAtRenewal = s.received
	}

	// Charge only the time in which the server may have been waiting for the client.
	switch s.turn {
	case serverTurn:
		return
	case unclearTurn:
		elapsed /= unclearSlowdown
	}
	s.allowance -= elapsed
	s.waited += elapsed
}
