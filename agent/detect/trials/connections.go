package trials

import (
	"cmp"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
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
	period    = 30 * time.Minute // duration of an ordinary trial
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

// maxConnections returns how many connections a trial may hold at a time.
func (s *Schedule) maxConnections(a *access, r *record, now time.Time) int {
	switch {
	case a.isDaily:
		return s.dailyConnections / max(1, len(s.dailyTrialsInUse(now)))
	case r.HadLogin: // mail clients open several each
		return 10
	}
	return 2
}

// A Connection is a TCP connection of a blocked client. A replay does not know the ports and sets them to 0.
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
	Port     uint16 // the local port to which the offer is limited, unless it is 0
	Count    int
	Duration time.Duration
	IsRepeat bool // the offer was made before, and must not restore connections that have been taken since
}

// offerKey returns the Addr and Port of the offers that answer an attempt. A client with daily trials has an offer for
// each port. Otherwise, a guesser at its address could take the connections of its queue, or hide their attempts.
func (r *record) offerKey(c Connection) netip.AddrPort {
	if r.hasDelivered() {
		return netip.AddrPortFrom(c.Peer.Addr(), c.Port)
	}
	return netip.AddrPortFrom(c.Peer.Addr(), 0)
}

// offerKey is like record.offerKey, but no offer of a trial on the login ports may let a connection to an MX port pass.
func (a *access) offerKey(r *record, c Connection) netip.AddrPort {
	if a.isLoginOnly {
		return netip.AddrPortFrom(c.Peer.Addr(), c.Port)
	}
	return r.offerKey(c)
}

// A Start is the start of a trial.
type Start struct {
	Client  netip.Prefix
	IsDaily bool
}

// Changes holds what the filter must be told, and the clients whose trial has changed.
type Changes struct {
	Grants  []Grant
	Offers  []Offer
	Started []Start
	Closed  []netip.Prefix // they have failed a trial, and lose its connections
}

// TakeChanges returns the changes since its last call.
func (s *Schedule) TakeChanges() Changes {
	changes := s.changes
	s.changes = Changes{}
	return changes
}

// Admit decides on a connection attempt of a blocked client. If isOpen is false, the attempt was dropped and can only
// lead to an offer. A trial starts with its first open connection, because the client may have given up the attempt.
func (s *Schedule) Admit(b *Block, past Past, c Connection, isOpen bool, now time.Time) {
	r := s.updatedRecord(b, past, now)
	if !b.IsFirewalled || c.Service != maillog.ServiceMX {
		s.recordAttempt(b, &r, now)
	}
	s.records.put(b.Client, r)

	status := s.status(b, &r, now)
	if c.Service == maillog.ServiceMX && status.Daily == Firewalled {
		s.postpone(&r, c, isOpen, maxPause, now)
		return
	}
	if c.Service == maillog.ServiceMX && status.DailyHasMX() {
		s.admitDaily(b, &r, status.Daily, c, isOpen, now)
		return
	}

	key := trialKey{client: b.Client}
	a := s.active[key]
	var wait time.Duration
	switch status.Ordinary {
	case Denied:
		wait = maxPause
	case Paused:
		wait = status.Next.Sub(now)
		from, _ := s.retryWindow(r.attempts)
		if s.mustRetry(b, &r, now) && from.After(now) { // the filter must report the retry
			wait = from.Sub(now)
		}
	case Due:
		if !r.isKnown() && s.countRecent(now) >= maxRecentTrials {
			wait = recentTrialTime / 2
			break
		}
		a = s.activate(key)
		a.isPending = true
		a.offeredAt = now
		a.lateFailures = 0
		a.expectLinesUntil(now)
	}

	if wait > 0 {
		s.postpone(&r, c, isOpen, wait, now)
		return
	}
	if a.isLoginOnly != b.LoginOnly {
		s.withdrawOffers(a) // their offerKey changes
		a.isLoginOnly = b.LoginOnly
	}
	s.admit(a, &r, c, isOpen, now)
}

// admit answers a connection attempt in a trial that is offered or running.
func (s *Schedule) admit(a *access, r *record, c Connection, isOpen bool, now time.Time) {
	a.attempt = c
	a.usedAt = now
	if isOpen {
		s.startIfOffered(a, r, now)
		s.grant(a, r, c, now)
	}
	s.offer(a, r, c, now)
}

// Reject answers a connection attempt of a client that gets no trials on its port. If that may change soon, recheck is
// the time after which the filter must report its attempts again. Otherwise recheck is 0.
func (s *Schedule) Reject(c Connection, isOpen bool, recheck time.Duration) {
	wait := min(cmp.Or(recheck, maxPause), s.maxWait())
	if c.Service == maillog.ServiceMX && !isOpen {
		// The client may get trials on the other ports, so the filter must still report its attempts there.
		offer := Offer{Addr: c.Peer.Addr(), Port: c.Port, Duration: wait}
		s.changes.Offers = append(s.changes.Offers, offer)
		return
	}
	s.postpone(&record{}, c, isOpen, wait, time.Time{})
}

// maxWait limits the time for which the filter reports no attempts of a client, because its block may change.
func (s *Schedule) maxWait() time.Duration { return basePause / s.speedup / 2 }

// postpone answers a connection attempt that comes too early.
func (s *Schedule) postpone(r *record, c Connection, isOpen bool, wait time.Duration, now time.Time) {
	if isOpen {
		s.changes.Grants = append(s.changes.Grants, Grant{Connection: c})
	}

	key := r.offerKey(c)
	wait = min(wait, s.maxWait())
	if r.hasDelivered() {
		if untilDaily := r.dailyDue().Sub(now); untilDaily > 0 && !r.daily.isRunning(now) {
			wait = min(wait, untilDaily)
		} else if key.Port() == 0 { // as in a replay; the wait would also keep the client from its daily trial
			wait = time.Millisecond
		}
	}
	s.changes.Offers = append(s.changes.Offers, Offer{Addr: key.Addr(), Port: key.Port(), Duration: wait})
}

// countRecent returns the number of clients that count toward maxRecentTrials.
func (s *Schedule) countRecent(now time.Time) (n int) {
	for _, a := range s.active {
		isInUse := a.isPending || len(a.open) > 0
		if !a.isDaily && isInUse && now.Sub(a.offeredAt) < recentTrialTime {
			n++
		}
	}
	return n
}

// startIfOffered starts the trial that has been offered to a client, if any. It updates r and stores it.
func (s *Schedule) startIfOffered(a *access, r *record, now time.Time) {
	if !a.isPending {
		return
	}

	if a.isDaily {
		s.renewDaily(a, r, now)
	} else {
		r.trials++
	}
	end := now.Add(max(a.period()/s.speedup, minPeriod))
	*r.trialOf(a) = Trial{Outcome: Running, End: end}
	s.records.put(a.client, *r)

	a.isPending = false
	a.expectLinesUntil(end)
	s.changes.Started = append(s.changes.Started, Start{a.client, a.isDaily})
}

// grant sets the deadline of a connection that has taken an offer, or revokes it if the client has too many.
func (s *Schedule) grant(a *access, r *record, c Connection, now time.Time) {
	if key := a.offerKey(r, c); a.offers[key] > 0 {
		a.offers[key]--
	}

	grant := Grant{Connection: c} // revokes c unless it gets a Duration
	if a.open[c] || len(a.open) < s.maxConnections(a, r, now) {
		grant.Duration = loginTime
		if c.Service == maillog.ServiceMX {
			grant.Duration = max(r.trialOf(a).End.Sub(now), minMailTime)
		}
		a.open[c] = true
		a.deadlines[c] = now.Add(grant.Duration)
		a.expectLinesUntil(a.deadlines[c])
	}
	s.changes.Grants = append(s.changes.Grants, grant)
}

// offer offers an address the connections that its client may still open. A new offer waits until the previous one is
// used up, because the filter may have admitted connections that it has not reported yet.
func (s *Schedule) offer(a *access, r *record, c Connection, now time.Time) {
	key := a.offerKey(r, c)
	unused, hadOffer := a.offers[key]
	offer := Offer{Addr: key.Addr(), Port: key.Port(), Count: unused, Duration: offerTime, IsRepeat: unused > 0}
	mayOffer := hadOffer || len(a.offers) < maxOfferedAddrs
	if unused == 0 && mayOffer {
		offer.Count = max(0, s.maxConnections(a, r, now)-len(a.open))
		a.offers[key] = offer.Count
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
	for _, a := range s.accessesOf(client) {
		if !a.open[c] {
			continue
		}

		delete(a.open, c)
		a.usedAt = now
		if limit := now.Add(minMailTime); a.deadlines[c].After(limit) {
			a.deadlines[c] = limit
		}

		if r, _ := s.records.get(client); r.trialOf(a).isRunning(now) {
			s.offer(a, &r, c, now)
		}
	}
}
