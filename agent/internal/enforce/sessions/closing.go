package sessions

import (
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// This file decides when a session whose data is being dropped can be reset.
//
// A client that misses a reply repeats its command later. For a rejected recipient, that repeats the offence, and for
// an accepted message, it delivers a duplicate. The dialogue may be encrypted, so the decision rests on the socket's
// counters and on the state of the server's process:
//
//   - A server that is busy and silent may be filtering a message. A reset would not free its process anyway, because
//     the process notices it only with its next reply.
//   - A server that keeps replying and stays busy is working through pipelined commands, as Postfix does during its
//     error delay. That is how a bot holds a process, so the limits apply at each of those replies.

const (
	// maxWait and maxWaiting limit the sessions that wait for a reply other than that to a message. They also occupy at
	// most one process in processesPerWaiting.
	maxWait             = time.Minute
	maxWaiting          = 25
	processesPerWaiting = 4

	// maxFilterTime is how long a client waits for the reply to a message (RFC 5321, section 4.5.3.2.6).
	maxFilterTime = 10 * time.Minute
	// ackTime allows for some retransmissions of the reply to a message.
	ackTime = 5 * time.Second

	// If the state of the server's process is unknown, it counts as busy for assumedFilterTime after data from the
	// client, and may send further replies for assumedReplyGap after its last one.
	assumedFilterTime = 2 * time.Minute
	assumedReplyGap   = 10 * time.Second

	// minMessageBytes is less than the commands and the required header fields of the shortest message.
	minMessageBytes = 128
)

// A need tells what the client of a session would lose by a reset.
type need uint8

const (
	needsNothing      need = iota
	needsReply             // the session waits within the limits
	needsMessageReply      // the session waits regardless of the limits
)

// A closing holds what is remembered about a session from one scan to the next.
type closing struct {
	Session               // as of the last scan
	start       time.Time // zero before the first scan
	isRequested bool      // it is closed although its client is not blocked
	isAbandoned bool      // it cannot be reset, and is left to end by itself

	lastBusy time.Time
	replies  int  // scans that found new replies
	wasIdle  bool // the server was not busy in the last scan
}

// update records the session's state in a new scan, and returns what its client needs.
func (c *closing) update(s *Session, process bpf.ProcessState, now time.Time) need {
	hasReplied := !c.start.IsZero() && s.SentSegments > c.SentSegments
	hasChanged := hasReplied || s.BytesReceived != c.BytesReceived
	c.Session = *s
	if c.start.IsZero() {
		c.start = now
	}

	// The counters and the process are not read at the same instant, and data may have passed the filter just before
	// the first scan. The server therefore counts as idle only if two scans agree.
	isBusy := s.isServerBusy(process)
	isIdle := !isBusy && c.wasIdle && !hasChanged
	c.wasIdle = !isBusy
	if isBusy {
		c.lastBusy = now
	}
	if hasReplied {
		c.replies++
	}

	// One reply proves nothing, because a client may send a message with BDAT before its recipients are answered.
	isPipelining := isBusy && hasReplied && c.replies > 1
	mayHaveMessage := s.BytesReceived >= minMessageBytes
	isJustAnswered := s.HasUnackedData && now.Sub(c.lastBusy) < ackTime
	mayReplyAgain := process == bpf.ProcessUnknown && mayHaveMessage && s.SinceLastReply < assumedReplyGap

	switch waited := now.Sub(c.start); {
	case waited >= maxFilterTime:
		return needsNothing
	case mayHaveMessage && !isPipelining && (!isIdle || isJustAnswered):
		return needsMessageReply
	case waited < maxWait && (!isIdle || s.HasUnackedData || mayReplyAgain):
		return needsReply
	}
	return needsNothing
}

// isServerBusy reports whether the server may be working on a command.
func (s *Session) isServerBusy(process bpf.ProcessState) bool {
	switch {
	case s.socket.isShutDown():
		return false
	case process == bpf.ProcessWaiting: // it may not have been woken yet
		return s.HasUnreadData && s.SinceReceived < ackTime
	case process == bpf.ProcessUnknown:
		return (s.HasUnreadData || s.IdleTime == 0) && s.SinceReceived < assumedFilterTime
	}
	return true
}
