//go:build linux

package lab

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"sync"
	"time"
)

// This file has the parts that all simulated mail clients share. A client, such as RunDictionaryAttack or
// SendLegitimateMail, opens sessions from one source address, and counts in a Result how the server treated it. It
// returns no error, because a rejection or a timeout is what the tests want to observe. mxshield blocks a client by
// dropping its packets, so a block shows as a timeout.

// Talk configures an SMTP client. The client does not validate or escape the strings, so any sanitizing that
// shows in the log is done by the server. A CR LF in a string starts another command.
type Talk struct {
	Helo    string        // EHLO argument; default "client.example.net"
	From    string        // MAIL FROM argument with angle brackets; default "<sender@example.net>"
	Connect time.Duration // connect timeout; default 2 s
	Reply   time.Duration // timeout for each reply; default 10 s
	TLS     bool          // negotiate STARTTLS before the rest of the session
	Persist bool          // continue after a timeout instead of stopping the client
}

func (o Talk) withDefaults() Talk {
	o.Helo = cmp.Or(o.Helo, "client.example.net")
	o.From = cmp.Or(o.From, "<sender@example.net>")
	o.Connect = cmp.Or(o.Connect, 2*time.Second)
	o.Reply = cmp.Or(o.Reply, 10*time.Second)
	return o
}

// Result counts the outcomes of one client's sessions, or of several clients' sessions (see SumResults).
type Result struct {
	Sessions        int // number of connections that were greeted with 220
	Refused         int // number of connections that got no 220 greeting
	Accepted        int // number of recipients, messages or logins that got a 2xx reply
	Rejected        int // number of recipients, messages or logins that got a 4xx or 5xx reply
	Ended           int // number of sessions that the server ended early, with 421 or by closing
	Silent          int // number of sessions in which a reply timed out because of packet drops
	ConnectTimeouts int // number of connection attempts that got no response
	ConnectErrors   int // number of connection attempts that failed without a timeout

	FirstOffence time.Time // time at which the client was first rejected or first sent a pregreet
	FirstTimeout time.Time // time at which the first unanswered SYN or command was sent
	Elapsed      time.Duration
	Last         string // last reply or error, for diagnostics
}

// Blocked reports whether a connection attempt or a reply timed out, as happens when the client is blocked. An
// overloaded server has the same effect: with more clients than processes, its accept queue (100 for Postfix) fills up
// and the kernel drops SYNs.
func (r Result) Blocked() bool { return r.ConnectTimeouts+r.Silent > 0 }

// SumResults combines results. It adds the counts and keeps the earliest times and the longest duration.
func SumResults(all []Result) Result {
	var total Result
	for _, r := range all {
		total.Sessions += r.Sessions
		total.Refused += r.Refused
		total.Accepted += r.Accepted
		total.Rejected += r.Rejected
		total.Ended += r.Ended
		total.Silent += r.Silent
		total.ConnectTimeouts += r.ConnectTimeouts
		total.ConnectErrors += r.ConnectErrors

		total.FirstOffence = earlierTime(total.FirstOffence, r.FirstOffence)
		total.FirstTimeout = earlierTime(total.FirstTimeout, r.FirstTimeout)
		total.Elapsed = max(total.Elapsed, r.Elapsed)
		total.Last = cmp.Or(r.Last, total.Last)
	}
	return total
}

// earlierTime returns the earlier of a and b, ignoring a zero time.
func earlierTime(a, b time.Time) time.Time {
	if a.IsZero() {
		return b
	}
	if !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// These are the SMTP reply codes on which the clients act (RFC 5321 and RFC 4954).
const (
	codeGreeting      = 220
	codeAuthOK        = 235
	codeOK            = 250
	codeAuthChallenge = 334
	codeStartData     = 354
	codeClosing       = 421
	codeAuthFailed    = 535

	// sessionFailed takes the place of a reply code if there was no reply, or if the server has ended the session.
	sessionFailed = 0
)

func isSuccess(code int) bool { return code/100 == 2 }

// client generates traffic from one source address and collects the Result.
type client struct {
	Result
	host       *Host
	from       netip.Addr
	to         netip.AddrPort
	opts       Talk
	startedAt  time.Time
	lastSentAt time.Time // time of the last SYN or command
}

func newClient(h *Host, from netip.Addr, to netip.AddrPort, t Talk) *client {
	return &client{host: h, from: from, to: to, opts: t.withDefaults(), startedAt: time.Now()}
}

func (c *client) result() Result {
	c.Elapsed = time.Since(c.startedAt)
	return c.Result
}

// shouldContinue reports whether the client should start another session.
func (c *client) shouldContinue(ctx context.Context) bool {
	stoppedByTimeout := c.Blocked() && !c.opts.Persist
	return !contextEnded(ctx) && !stoppedByTimeout
}

func (c *client) recordOffence() {
	if c.FirstOffence.IsZero() {
		c.FirstOffence = time.Now()
	}
}

// openSMTPSession connects, reads the greeting and sends EHLO. If a step fails, it records the failure in the client's
// Result and returns nil.
func (c *client) openSMTPSession(ctx context.Context) *session {
	s := c.connect(ctx)
	if s == nil {
		return nil
	}
	if !c.readGreeting(ctx, s) {
		return nil
	}
	if c.sendCommand(ctx, s, "EHLO "+c.opts.Helo) == sessionFailed {
		return nil
	}
	return s
}

// connect opens a session. On failure, it counts the error and returns nil.
func (c *client) connect(ctx context.Context) *session {
	dialCtx, cancel := context.WithTimeout(ctx, c.opts.Connect)
	defer cancel()

	c.lastSentAt = time.Now()
	conn, err := c.host.Dial(dialCtx, c.from, c.to)
	if err == nil {
		return newSession(ctx, conn, c.opts.Reply)
	}

	switch {
	case contextEnded(ctx): // canceled by the caller, so not a server failure
	case isTimeout(err):
		c.ConnectTimeouts++
		c.FirstTimeout = earlierTime(c.FirstTimeout, c.lastSentAt)
	default:
		c.ConnectErrors++
	}
	c.Last = err.Error()
	return nil
}

// readGreeting waits for the 220 greeting, negotiates TLS if the options ask for it, and reports whether the session
// can be used. If not, it closes the session and records the failure in the client's Result.
func (c *client) readGreeting(ctx context.Context, s *session) bool {
	c.lastSentAt = time.Now()
	code, text, err := s.readReply()
	if err != nil {
		if isTimeout(err) || contextEnded(ctx) {
			c.failSession(ctx, s, err)
		} else { // the server has closed the connection, for example
			c.closeUngreeted(s, err.Error())
		}
		return false
	}
	if code != codeGreeting {
		c.closeUngreeted(s, fmt.Sprint(code, " ", text))
		return false
	}

	if c.opts.TLS {
		if c.sendCommand(ctx, s, "EHLO "+c.opts.Helo) == sessionFailed {
			return false
		}
		if err := s.startTLS(); err != nil {
			c.failSession(ctx, s, err)
			return false
		}
	}

	c.Sessions++
	return true
}

// closeUngreeted closes a session that the server has rejected instead of greeting it, and records that in the client's
// Result.
func (c *client) closeUngreeted(s *session, reason string) {
	c.Refused++
	c.Last = reason
	s.close()
}

// failSession closes a session that failed with err, and records the failure in the client's Result.
func (c *client) failSession(ctx context.Context, s *session, err error) {
	switch {
	case contextEnded(ctx): // canceled by the caller, so not a server failure
	case isTimeout(err):
		c.Silent++
		c.FirstTimeout = earlierTime(c.FirstTimeout, c.lastSentAt)
	default:
		c.Ended++
	}
	c.Last = err.Error()
	s.close()
}

// sendCommand sends an SMTP command and returns the reply code. If the session fails, it closes the session, records
// the failure in the client's Result and returns sessionFailed.
func (c *client) sendCommand(ctx context.Context, s *session, line string) int {
	c.lastSentAt = time.Now()
	code, text, err := s.command(line)
	if err != nil {
		c.failSession(ctx, s, err)
		return sessionFailed
	}

	c.Last = fmt.Sprint(code, " ", text)
	if code == codeClosing {
		c.Ended++
		s.close()
		return sessionFailed
	}
	return code
}

// countReply counts the reply to a recipient, message or login as accepted or rejected.
func (c *client) countReply(code int) {
	switch code / 100 {
	case 2, 3: // positive replies
		c.Accepted++
	case 4, 5: // temporary and permanent errors
		c.Rejected++
		c.recordOffence()
	}
}

// RunClients calls fn once for each source, with at most parallel calls at a time, and returns the results in the order
// of sources. If ctx ends before a call starts, its result is the zero value.
func RunClients(ctx context.Context, sources []netip.Addr, parallel int,
	fn func(context.Context, netip.Addr) Result) []Result {
	results := make([]Result, len(sources))
	next := make(chan int)
	var wg sync.WaitGroup
	for range min(max(parallel, 1), len(sources)) {
		wg.Go(func() {
			for i := range next {
				results[i] = fn(ctx, sources[i])
			}
		})
	}

	for i := range sources {
		if contextEnded(ctx) {
			break
		}
		next <- i
	}
	close(next)
	wg.Wait()
	return results
}

func sleepContext(ctx context.Context, d time.Duration) {
	if d <= 0 {
		return
	}
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
