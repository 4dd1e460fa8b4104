package sessions

import (
	"time"

	"github.com/mxshield/mxshield/bpf"
)

// This file decides when a session that is being drained can be reset. While it is drained, the filter drops the
// client's data, but the server's replies still arrive.
//
// A client that misses a reply repeats its command later. For a rejected recipient, that repeats the offence, and for
// an accepted message, it delivers a duplicate. The reset therefore waits until the server owes no more replies. The
// dialogue may be encrypted, so the decision rests on the socket's counters and on the state of the server's process:
//
//   - A server that is busy and silent may be filtering a message. A reset would not free its process anyway, because
//     the process notices it only with its next reply.
//   - A server that keeps replying and stays busy is working through pipelined commands, as Postfix does during its
//     error delay. That is how a bot holds a process, so the limits apply at each of those replies.
//
// The two cases cannot always be told apart. A message can arrive twice if it was sent with BDAT, the server delays the
// replies to its recipients, and a limit applies just after the last of those replies.

const (
	// A session waits for a reply other than that to a message for at most maxWait. At most maxWaiting sessions do so
	// at a time, and they occupy at most one server process in processesPerWaiting.
	maxWait             = time.Minute
	maxWaiting          = 25
	processesPerWaiting = 4

	// maxFilterTime is how long a client waits for the reply to a message (RFC 5321, section 4.5.3.2.6).
	maxFilterTime = 10 * time.Minute
	// ackTime allows for some retransmissions of the reply to a message.
	ackTime = 5 * time.Second

	// A server that waits for the client may still hold back a reply: after a pipelined QUIT, Exim waits 200 ms for the
	// client to close the connection, and only then confirms the message. A server therefore counts as idle only after
	// it has been quiet for settleTime. If it has not replied since it was busy or got data, it must be quiet for
	// unansweredSettleTime.
	settleTime           = 300 * time.Millisecond
	unansweredSettleTime = 2 * time.Second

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
	needsNothing      need = iota // the session can be reset
	needsReply                    // the session waits, subject to maxWait and maxWaiting
	needsMessageReply             // the session waits regardless of those limits, for up to maxFilterTime
)

// A closing holds what is remembered about a session from one scan to the next.
type closing struct {
	Session               // as of the last scan
	start       time.Time // first call of update; zero until then
	isRequested bool      // it is closed although its client is not blocked
	isAbandoned bool      // it cannot be reset, and is left to end by itself

	lastBusy   time.Time // last scan in which the server was busy
	quietSince time.Time // first of the scans in which the server was not busy and nothing changed
	replies    int       // scans that found new replies
	repliedAt  time.Time // scan that found a reply which trackPipelining has not reported yet
	owesReply  bool      // the server has not replied since it was busy
}

// hasStarted reports whether the draining of the session has begun.
func (c *closing) hasStarted() bool { return !c.start.IsZero() }

// update records the session's state in a new scan, and returns what its client needs.
func (c *closing) update(s *Session, process bpf.ProcessState, now time.Time) need {
	hasReplied := c.hasStarted() && s.SentSegments > c.SentSegments
	hasChanged := hasReplied || s.BytesReceived != c.BytesReceived
	c.Session = *s
	if !c.hasStarted() {
		c.start = now
	}

	// Follow since when the server has been quiet, and whether it has replied since it was last busy.
	if hasReplied {
		c.owesReply = false
	}
	isBusy := s.isServerBusy(process)
	if isBusy {
		c.lastBusy = now
		c.owesReply = true
		c.quietSince = time.Time{}
	} else if hasChanged || c.quietSince.IsZero() {
		c.quietSince = now
	}

	isPipelining := c.trackPipelining(isBusy, hasReplied, now)
	mayHaveMessage := s.BytesReceived >= minMessageBytes
	isIdle := !isBusy && now.Sub(c.quietSince) > c.requiredQuietTime()
	isJustAnswered := s.HasUnackedData && now.Sub(c.lastBusy) < ackTime // the reply is on its way
	mayReplyAgain := process == bpf.ProcessUnknown && mayHaveMessage && s.SinceLastReply < assumedReplyGap

	waited := now.Sub(c.start)
	switch {
	case waited >= maxFilterTime:
		return needsNothing
	case mayHaveMessage && !isPipelining && (!isIdle || isJustAnswered):
		return needsMessageReply
	case waited < maxWait && (!isIdle || s.HasUnackedData || mayReplyAgain):
		return needsReply
	}
	return needsNothing
}

// trackPipelining records a scan, and reports whether the server is working through pipelined commands: it is still
// busy settleTime after a reply. It reports that once for each reply. The first reply proves nothing, because a client
// may send a message with BDAT before its recipients are answered.
func (c *closing) trackPipelining(isBusy, hasReplied bool, now time.Time) bool {
	if hasReplied {
		c.replies++
		if c.replies > 1 && c.repliedAt.IsZero() {
			c.repliedAt = now
		}
	}

	isPipelining := isBusy && !c.repliedAt.IsZero() && now.Sub(c.repliedAt) >= settleTime
	if isPipelining || !isBusy {
		c.repliedAt = time.Time{}
	}
	return isPipelining
}

// isStillRequested reports whether a session that was passed to Closer.Close must still be closed. If data from the
// client arrives more than a second after the draining began, the filter no longer drains the session, because the
// flood has ended. The session may then continue.
func (c *closing) isStillRequested(s *Session, now time.Time) bool {
	hasNewData := s.BytesReceived > c.BytesReceived+1 // a FIN counts as a byte
	return c.isRequested && (!hasNewData || now.Sub(c.start) < time.Second)
}

// requiredQuietTime returns how long the session must be quiet until the server counts as idle. Even with a result of
// 0, that takes a second scan, which is needed: the counters and the process are not read at the same instant, and data
// may just have passed the filter.
func (c *closing) requiredQuietTime() time.Duration {
	switch {
	case c.BytesReceived < minMessageBytes: // the client cannot have sent a message
		return 0
	case c.owesReply || c.IdleTime == 0: // an IdleTime of 0 means that the client sent data last
		return unansweredSettleTime
	}
	return settleTime
}

// isServerBusy reports whether the server may be working on a command.
func (s *Session) isServerBusy(process bpf.ProcessState) bool {
	switch {
	case s.socket.isShutDown():
		return false
	case process == bpf.ProcessWaiting: // the process may not have been woken for new data yet
		return s.HasUnreadData && s.SinceReceived < ackTime
	case process == bpf.ProcessUnknown:
		return (s.HasUnreadData || s.IdleTime == 0) && s.SinceReceived < assumedFilterTime
	}
	return true
}
