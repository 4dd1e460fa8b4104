package trials

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file decides which connections of a blocked client pass the packet filter during a trial, the period in which
// the client may show that it is legitimate. The filter works with offers and grants:
//
//  1. The filter drops a SYN of the client and reports the attempt. If a trial is due, Admit makes an Offer: the next
//     few connections from that address may pass.
//  2. The client retransmits its SYN, which takes the offer. The filter reports the open connection. Admit starts the
//     trial and makes a Grant, which sets how long this connection may last.
//  3. When the connection ends, Release offers the client another one.
//  4. Expire revokes the offers and grants whose time is up.
//
// The methods only record what the filter must do. The caller collects it with TakeChanges.

const (
	period    = 30 * time.Minute // duration of a trial
	minPeriod = time.Minute      // tests shorten the period, but the mail server that they use does not run faster

	// A connection to an MX port may last until the end of the period, but at least minMailTime.
	minMailTime = 5 * time.Minute
	// loginTime limits a connection to any other port. By default, Dovecot logs failed logins only when the connection
	// ends, so this is what limits the guesses. It allows for Dovecot's delay of up to 15 s after failures.
	loginTime = 30 * time.Second
	// offerTime is how long an offer is valid. TCP retransmits a SYN after up to 64 s.
	offerTime = 2 * time.Minute
	// lateLineTime is how long after the end of a trial the mail server may still log its events.
	lateLineTime = 2 * time.Minute

	// maxOfferedAddrs limits the addresses of an IPv6 client that hold an offer.
	maxOfferedAddrs = 256

	// Trials of unknown clients wait while maxRecentTrials that began within recentTrialTime are offered or have a
	// connection. Otherwise the clients that were blocked in a flood would return together.
	maxRecentTrials = 20
	recentTrialTime = 30 * time.Second
)

// maxConnections returns how many connections the client may hold at a time. Mail clients open several each.
func (r *record) maxConnections() int {
	if r.HadLogin {
		return 10
	}
	return 2
}

// A Connection is a TCP connection of a blocked client. A replay does not know the client's port and sets it to 0.
type Connection struct {
	Peer    netip.AddrPort
	Port    uint16 // local port
	Service maillog.Service
}

// A Grant lets a connection pass the block for some time. A Duration of 0 revokes that.
type Grant struct {
	Connection
	Duration time.Duration
}

// An Offer lets the next Count connections of an address pass, if they open within Duration. If Count is 0, it
// withdraws earlier offers, and the attempts of the address need not be submitted for Duration.
type Offer struct {
	Addr     netip.Addr
	Count    int
	Duration time.Duration
	IsRepeat bool // the offer was made before, and must not restore connections that have been taken since
}

// Changes holds what the filter must be told, and the clients whose trial has changed.
type Changes struct {
	Grants  []Grant
	Offers  []Offer
	Started []netip.Prefix
	Closed  []netip.Prefix // they have used up the budget, and lose their connections
}

// TakeChanges returns the changes since its last call.
func (s *Schedule) TakeChanges() Changes {
	changes := s.changes
	s.changes = Changes{}
	return changes
}

// An access holds what the filter has been told about a client. It exists from the offer of a trial until no more
// log lines can follow.
type access struct {
	attempt    Connection // the latest one
	offeredAt  time.Time
	isPending  bool      // a trial is offered, but has not started
	linesUntil time.Time // until when log lines may come from the trial; zero after a restart, until the first Expire

	offers    map[netip.Addr]int       // connections that each address has not taken yet
	deadlines map[Connection]time.Time // granted connections
	open      map[Connection]bool      // those that are not known to have ended
}

func newAccess() *access {
	return &access{
		offers:    map[netip.Addr]int{},
		deadlines: map[Connection]time.Time{},
		open:      map[Connection]bool{},
	}
}

// expectLinesUntil keeps the client active for the log lines of connections that last until t.
func (a *access) expectLinesUntil(t time.Time) {
	a.linesUntil = later(a.linesUntil, t.Add(lateLineTime))
}

// Admit decides on a connection attempt of a blocked client. If isOpen is false, the attempt was dropped and can only
// lead to an offer. A trial starts with its first open connection, because the client may have given up the attempt.
func (s *Schedule) Admit(b *Block, past Past, c Connection, isOpen bool, now time.Time) {
	r := s.updatedRecord(b, past, now)
	s.records.put(b.Client, r)

	status := s.status(b, &r, now)
	if status.IsDenied {
		s.Reject(c, isOpen)
		return
	}
	if now.Before(status.Next) {
		s.postpone(c, isOpen, status.Next.Sub(now))
		return
	}

	// Offer a trial, unless one is already offered or running.
	a := s.active[b.Client]
	hasTrial := a != nil && (a.isPending || r.last.isRunning(now))
	if !hasTrial {
		if !r.isKnown() && s.countRecent(now) >= maxRecentTrials {
			s.postpone(c, isOpen, recentTrialTime/2)
			return
		}

		if a == nil {
			a = newAccess()
			s.active[b.Client] = a
		}
		a.isPending = true
		a.offeredAt = now
		a.expectLinesUntil(now)
	}

	a.attempt = c
	if isOpen {
		s.startIfOffered(b.Client, a, &r, now)
		s.grant(a, &r, c, now)
	}
	s.offer(a, &r, c.Peer.Addr())
}

// Reject answers a connection attempt of a client that gets no trials.
func (s *Schedule) Reject(c Connection, isOpen bool) { s.postpone(c, isOpen, maxPause) }

// postpone answers a connection attempt that comes too early. The wait is limited, because the block may change.
func (s *Schedule) postpone(c Connection, isOpen bool, wait time.Duration) {
	if isOpen {
		s.changes.Grants = append(s.changes.Grants, Grant{Connection: c})
	}

	wait = min(wait, basePause/s.speedup/2)
	s.changes.Offers = append(s.changes.Offers, Offer{Addr: c.Peer.Addr(), Duration: wait})
}

// countRecent returns the number of clients that count toward maxRecentTrials.
func (s *Schedule) countRecent(now time.Time) (n int) {
	for _, a := range s.active {
		isInUse := a.isPending || len(a.open) > 0
		if isInUse && now.Sub(a.offeredAt) < recentTrialTime {
			n++
		}
	}
	return n
}

// startIfOffered starts the trial that has been offered to a client, if any. It updates r and stores it.
func (s *Schedule) startIfOffered(client netip.Prefix, a *access, r *record, now time.Time) {
	if !a.isPending {
		return
	}

	r.trials++
	r.last = Trial{Outcome: Running, End: now.Add(max(period/s.speedup, minPeriod))}
	s.records.put(client, *r)

	a.isPending = false
	a.expectLinesUntil(r.last.End)
	s.changes.Started = append(s.changes.Started, client)
}

// grant sets the deadline of a connection that has taken an offer, or revokes it if the client has too many.
func (s *Schedule) grant(a *access, r *record, c Connection, now time.Time) {
	if a.offers[c.Peer.Addr()] > 0 {
		a.offers[c.Peer.Addr()]--
	}

	grant := Grant{Connection: c} // revokes c unless it gets a Duration
	if a.open[c] || len(a.open) < r.maxConnections() {
		grant.Duration = loginTime
		if c.Service == maillog.ServiceMX {
			grant.Duration = max(r.last.End.Sub(now), minMailTime)
		}
		a.open[c] = true
		a.deadlines[c] = now.Add(grant.Duration)
		a.expectLinesUntil(a.deadlines[c])
	}
	s.changes.Grants = append(s.changes.Grants, grant)
}

// offer offers an address the connections that its client may still open. A new offer waits until the previous one is
// used up, because the filter may have admitted connections that it has not reported yet.
func (s *Schedule) offer(a *access, r *record, addr netip.Addr) {
	unused, hadOffer := a.offers[addr]
	offer := Offer{Addr: addr, Count: unused, Duration: offerTime, IsRepeat: unused > 0}
	mayOffer := hadOffer || len(a.offers) < maxOfferedAddrs
	if unused == 0 && mayOffer {
		offer.Count = r.maxConnections() - len(a.open)
		a.offers[addr] = offer.Count
	}
	if offer.Count == 0 {
		offer.Duration = time.Second // nothing to offer now; the filter reports the next attempt after this time
	}
	s.changes.Offers = append(s.changes.Offers, offer)
}

// Open returns the granted connections that are not known to have ended.
func (s *Schedule) Open() (list []Connection) {
	for _, a := range s.active {
		for c := range a.open {
			list = append(list, c)
		}
	}
	return list
}

// Release lets a client open another connection in place of c, which seems to have ended. If the mail server runs on
// another host, c may in fact still be open. Its grant is therefore not revoked, but limited to minMailTime.
func (s *Schedule) Release(client netip.Prefix, c Connection, now time.Time) {
	a := s.active[client]
	if a == nil {
		return
	}

	delete(a.open, c)
	if limit := now.Add(minMailTime); a.deadlines[c].After(limit) {
		a.deadlines[c] = limit
	}

	if r, _ := s.records.get(client); r.last.isRunning(now) {
		s.offer(a, &r, c.Peer.Addr())
	}
}

// IsActive reports whether a log line about a client may come from a trial.
func (s *Schedule) IsActive(client netip.Prefix) bool { return s.active[client] != nil }

// IsRunning reports whether a client is in the period of a trial.
func (s *Schedule) IsRunning(client netip.Prefix, now time.Time) bool {
	if !s.IsActive(client) {
		return false
	}
	r, _ := s.records.get(client)
	return r.last.isRunning(now)
}

func (s *Schedule) revoke(a *access, c Connection) {
	delete(a.deadlines, c)
	delete(a.open, c)
	s.changes.Grants = append(s.changes.Grants, Grant{Connection: c})
}

func (s *Schedule) withdrawOffers(a *access) {
	for addr := range a.offers {
		s.changes.Offers = append(s.changes.Offers, Offer{Addr: addr})
	}
	clear(a.offers)
}

func (s *Schedule) revokeAll(a *access) {
	s.withdrawOffers(a)
	for c := range a.deadlines {
		s.revoke(a, c)
	}
}

// cancel ends the trial of a client, if it has one. Further log lines are no part of it.
func (s *Schedule) cancel(client netip.Prefix, now time.Time) {
	a := s.active[client]
	if a == nil {
		return
	}

	s.revokeAll(a)
	delete(s.active, client)

	if r, _ := s.records.get(client); r.last.Outcome == Running {
		r.last.Outcome = Expired
		if now.Before(r.last.End) {
			r.last.End = now
		}
		s.records.put(client, r)
	}
}

// Expire revokes the connections and offers whose time is up, and deletes old records. It also cancels a trial if
// getsTrials no longer holds for its latest attempt, as after a manual block. Records age by the trusted clock, so
// that a wrong system clock does not delete them.
func (s *Schedule) Expire(now, trustedNow time.Time, getsTrials func(Connection) bool) {
	for client, a := range s.active {
		r, _ := s.records.get(client)
		if a.linesUntil.IsZero() { // the lines that were logged while the agent was down are still to be read
			a.expectLinesUntil(later(now, r.last.End))
		}

		clockWasAhead := a.linesUntil.Sub(now) > 2*period
		isInUse := len(a.offers)+len(a.deadlines) > 0
		isOver := clockWasAhead || !now.Before(a.linesUntil)
		isStopped := !isOver && isInUse && !getsTrials(a.attempt)
		if isOver || isStopped {
			s.cancel(client, now)
			continue
		}

		if !a.isPending && !r.last.isRunning(now) {
			s.withdrawOffers(a)
		}
		for c, deadline := range a.deadlines {
			if !now.Before(deadline) {
				s.revoke(a, c)
			}
		}
	}

	s.records.expire(trustedNow)
}
