package trials

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

const (
	// mailConnectionTime limits a connection to an MX port. It must be long enough for a large message.
	mailConnectionTime = 5 * time.Minute
	// loginConnectionTime limits a connection to any other port. By default, Dovecot logs failed logins only when the
	// connection ends, so this is what limits the guesses. It allows for Dovecot's delay of up to 15 s after failures.
	loginConnectionTime = 30 * time.Second
	// firstLoginTime replaces it on the mailbox ports for a client without logins, whose one connection is not delayed.
	firstLoginTime = 10 * time.Second
	// offerTime is how long the client has to open its first connection. TCP retransmits a SYN after up to 64 s.
	offerTime = 2 * time.Minute
	// lateLineTime is how long after the end of a connection the mail server may log its outcome.
	lateLineTime = 15 * time.Second

	// An address with an earlier login gets more connections, because mail clients open several, and one device may
	// keep failing. It can open them within basePause after the first.
	connectionsAfterLogin = 10

	// Trials of unknown clients wait while maxRecentTrials are offered or open that began within recentTrialTime. Otherwise the
	// clients that were blocked in a flood would return together.
	maxRecentTrials = 20
	recentTrialTime = 30 * time.Second
)

// A Connection is a TCP connection of a blocked client. A replay does not know the client's port and sets it to 0.
type Connection struct {
	Peer    netip.AddrPort
	Port    uint16 // local port
	Service maillog.Service
}

// A trial exists from the offer of its first connection until no more connections or log lines can follow.
type trial struct {
	block       Block
	start       time.Time
	admitsUntil time.Time
	unused      int          // connections that the client may still open
	connections []Connection // admitted so far
	revoked     int          // number of leading connections that have been revoked
	open        int          // connections whose end has not been logged
	openUntil   time.Time    // end of the last connection
	hasFailed   bool
	newNames    int
}

func (t *trial) isOpen(now time.Time) bool     { return now.Before(t.openUntil) }
func (t *trial) admitsMore(now time.Time) bool { return t.unused > 0 && now.Before(t.admitsUntil) }

// expectsLines reports whether a log line about the client may come from one of the trial's connections.
func (t *trial) expectsLines(now time.Time) bool { return now.Before(t.openUntil.Add(lateLineTime)) }

func (r *record) connectionsPerTrial() int {
	if r.hadLogin {
		return connectionsAfterLogin
	}
	return 1
}

func (r *record) connectionTime(service maillog.Service) time.Duration {
	switch {
	case service == maillog.ServiceMX:
		return mailConnectionTime
	case service == maillog.ServiceMailbox && !r.hadLogin:
		return firstLoginTime
	}
	return loginConnectionTime
}

// An Admission is the answer to a connection attempt.
type Admission struct {
	Connection
	IsOpen      bool          // see Schedule.Admit
	Duration    time.Duration // how long an open connection may last; 0 if it must be revoked
	StartsTrial bool          // the connection is the first of a trial
	Offers      int           // further connections that the client may open
	Wait        time.Duration // how long the offers are valid or, if there are none, the minimum time until the next
}

// NoTrial returns the Admission of a client that gets no trials. The wait is limited, because the block may change.
func (s *Schedule) NoTrial(c Connection, isOpen bool) Admission {
	return Admission{Connection: c, IsOpen: isOpen, Wait: basePause / s.speedup / 2}
}

// Admit decides on a connection attempt of a blocked client. If isOpen is false, the attempt was dropped and can only
// lead to an offer. A trial counts from its first open connection, because the client may have given up the attempt.
func (s *Schedule) Admit(b *Block, past Past, c Connection, isOpen bool, now time.Time) Admission {
	r := s.current(b, past, now)
	s.records.put(b.Client, r)
	answer := s.NoTrial(c, isOpen)
	t := s.running[b.Client]
	switch {
	case t != nil && t.admitsMore(now):
	case t != nil && t.isOpen(now):
		answer.Wait = min(answer.Wait, lateLineTime)
		return answer
	case s.denial(&r, b) != 0:
		return answer
	case now.Before(r.next):
		answer.Wait = min(answer.Wait, r.next.Sub(now))
		return answer
	case !r.isKnown(b) && s.countRecent(now) >= maxRecentTrials:
		answer.Wait = min(answer.Wait, lateLineTime)
		return answer
	default:
		t = &trial{block: *b, start: now, admitsUntil: now.Add(offerTime), unused: r.connectionsPerTrial()}
		s.running[b.Client] = t
	}
	if isOpen {
		answer.StartsTrial = len(t.connections) == 0
		if answer.StartsTrial {
			t.admitsUntil = now.Add(basePause)
			r.trials = saturate(int(r.trials) + 1)
		}
		answer.Duration = r.connectionTime(c.Service)
		t.add(c, now, answer.Duration)
		s.scheduleNext(t, r)
	}
	answer.Offers, answer.Wait = t.unused, min(answer.Wait, lateLineTime)
	if t.unused > 0 {
		answer.Wait = min(offerTime, t.admitsUntil.Sub(now))
	}
	return answer
}

func (t *trial) add(c Connection, now time.Time, d time.Duration) {
	t.open++
	t.unused--
	t.connections = append(t.connections, c)
	t.openUntil = later(t.openUntil, now.Add(d))
}

func (s *Schedule) countRecent(now time.Time) (n int) {
	for _, t := range s.running {
		if (t.isOpen(now) || len(t.connections) == 0) && now.Sub(t.start) < recentTrialTime {
			n++
		}
	}
	return n
}

// scheduleNext stores the record with the time of the trial after t. It is called whenever t changes, so that a restart
// during a trial does not shorten the pause.
func (s *Schedule) scheduleNext(t *trial, r record) {
	b := &t.block
	pause := s.pause(&r, b, t.newNames)
	if r.isKnown(b) && !t.hasFailed && !b.NeedsLogin && r.blocks <= blocksWithoutBackoff {
		pause = s.limit(retryPause, b)
	}
	r.next = t.openUntil.Add(pause)
	s.records.put(b.Client, r)
}

// Running returns the block of a client if a log line about the client may come from a trial. Otherwise it returns nil.
func (s *Schedule) Running(client netip.Prefix, now time.Time) *Block {
	if t := s.running[client]; t != nil && t.expectsLines(now) {
		return &t.block
	}
	return nil
}

// IsOpen reports whether a connection of the client is admitted now.
func (s *Schedule) IsOpen(client netip.Prefix, now time.Time) bool {
	t := s.running[client]
	return t != nil && t.isOpen(now)
}

// AnyOpen reports whether a connection of any client is admitted now.
func (s *Schedule) AnyOpen(now time.Time) bool {
	for _, t := range s.running {
		if t.isOpen(now) {
			return true
		}
	}
	return false
}

// IsIdle reports whether no trial is running.
func (s *Schedule) IsIdle() bool { return len(s.running) == 0 }

// Fail records a failure in the running trial of a client, in which newNames new login names were tried. It returns
// the connections to revoke. These are all of them, because the log does not show which one has failed.
func (s *Schedule) Fail(client netip.Prefix, newNames int, now time.Time) []Connection {
	t := s.running[client]
	r, _ := s.records.get(client)
	t.hasFailed, t.revoked = true, len(t.connections)
	t.newNames += newNames
	if t.isOpen(now) {
		t.openUntil = now
	}
	if b := &t.block; newNames > 0 && !r.isKnown(b) && !b.IsNewInstall {
		total := s.network(b)
		if b.Prefix == client {
			total = r
		}
		total.newNames = saturate(int(total.newNames) + newNames)
		total.blockedUntil = later(total.blockedUntil, b.Until)
		s.records.put(b.Prefix, total)
		r, _ = s.records.get(client)
	}
	s.scheduleNext(t, r)
	return t.connections
}

// Observe records an event in the running trial of a client that is no failure, and reports whether the client has
// passed.
func (s *Schedule) Observe(client netip.Prefix, e *maillog.Event, now time.Time) (passed bool) {
	t := s.running[client]
	r, _ := s.records.get(client)
	isLogin := e.Kind == maillog.AuthSuccess
	isClean := t.isOpen(now) || !t.hasFailed
	switch {
	case isLogin && t.block.AllPorts:
		return isClean || r.hadLogin // another device of the household may have failed just before
	case e.Kind == maillog.Delivered || isLogin && e.WithMessage:
		return isClean && !t.block.NeedsLogin
	case e.Kind == maillog.Disconnect && t.isOpen(now) && !t.hasFailed: // otherwise it may be that of a revoked connection
		t.open--
		if t.open == 0 {
			t.openUntil = now
			s.scheduleNext(t, r)
		}
	}
	return false
}

// Expire ends the trials that are over and deletes old records. It returns the connections whose time is up.
// Records age by the trusted clock, so that a wrong system clock does not delete them.
func (s *Schedule) Expire(now, trustedNow time.Time) (revoked []Connection) {
	for client, t := range s.running {
		isAhead := t.start.Sub(now) > time.Hour // the clock was wrong
		if !t.isOpen(now) {
			revoked = append(revoked, t.connections[t.revoked:]...)
			t.revoked = len(t.connections)
		}
		if isAhead || !t.expectsLines(now) && !t.admitsMore(now) {
			delete(s.running, client)
		}
	}
	s.records.expire(trustedNow)
	return revoked
}
