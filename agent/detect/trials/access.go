package trials

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file keeps track of the trials that are offered, are running or have just ended, and ends them.

// A trialKey identifies the ordinary or the daily trial of a client.
type trialKey struct {
	client  netip.Prefix
	isDaily bool
}

func (k trialKey) period() time.Duration {
	if k.isDaily {
		return dailyPeriod
	}
	return period
}

// An access holds what the filter has been told about a trial. It exists from the offer of the trial until no more
// log lines can follow.
type access struct {
	trialKey
	attempt      Connection // the latest one
	usedAt       time.Time  // of the latest attempt, or end of a connection
	offendedAt   time.Time  // of the latest offence in a daily trial, or of the restart
	offeredAt    time.Time
	isPending    bool      // a trial is offered, but has not started
	linesUntil   time.Time // until when log lines may come from the trial; zero after a restart, until the first Expire
	lateFailures int       // failed logins since the end of the trial, or since the users' ports were closed
	hasYielded   bool      // a daily trial has lost its share of the connections to another
	hasPassed    bool      // a period of a daily trial has been passed, and Expire has not reported that
	isLoginOnly  bool      // see Block.LoginOnly

	// sender is the address of the latest message in a daily trial. Other addresses of an IPv6 client can have other
	// blocks. It is not stored.
	sender netip.Addr

	offers    map[netip.AddrPort]int   // connections that have not been taken yet, by offerKey
	deadlines map[Connection]time.Time // granted connections
	open      map[Connection]bool      // those that are not known to have ended
}

// activate returns the access of a trial, which it creates if necessary.
func (s *Schedule) activate(key trialKey) *access {
	if s.active[key] == nil {
		s.active[key] = &access{
			trialKey:  key,
			offers:    map[netip.AddrPort]int{},
			deadlines: map[Connection]time.Time{},
			open:      map[Connection]bool{},
		}
	}
	return s.active[key]
}

// accessesOf returns the accesses of a client's trials.
func (s *Schedule) accessesOf(client netip.Prefix) (list []*access) {
	for _, isDaily := range [...]bool{false, true} {
		if a := s.active[trialKey{client, isDaily}]; a != nil {
			list = append(list, a)
		}
	}
	return list
}

// trialOf returns the latest trial of the same kind as a.
func (r *record) trialOf(a *access) *Trial {
	if a.isDaily {
		return &r.daily.Trial
	}
	return &r.last
}

// expectLinesUntil keeps the client active for the log lines of connections that last until t.
func (a *access) expectLinesUntil(t time.Time) {
	a.linesUntil = later(a.linesUntil, t.Add(lateLineTime))
}

// IsActive reports whether a log line about a client may come from a trial.
func (s *Schedule) IsActive(client netip.Prefix) bool { return len(s.accessesOf(client)) > 0 }

// IsRunning reports whether a client is in the period of a trial that opens a service.
func (s *Schedule) IsRunning(client netip.Prefix, service maillog.Service, now time.Time) bool {
	return slices.ContainsFunc(s.accessesOf(client), func(a *access) bool {
		r, _ := s.records.get(client)
		return r.trialOf(a).isRunning(now) && (!a.isDaily || service == maillog.ServiceMX)
	})
}

func (s *Schedule) revoke(a *access, c Connection) {
	delete(a.deadlines, c)
	delete(a.open, c)
	s.changes.Grants = append(s.changes.Grants, Grant{Connection: c})
}

func (s *Schedule) withdrawOffers(a *access) {
	for key := range a.offers {
		s.changes.Offers = append(s.changes.Offers, Offer{Addr: key.Addr(), Port: key.Port()})
	}
	clear(a.offers)
}

func (s *Schedule) revokeAll(a *access) {
	s.withdrawOffers(a)
	for c := range a.deadlines {
		s.revoke(a, c)
	}
}

// close takes away the connections of a trial that has failed.
func (s *Schedule) close(a *access, now time.Time) {
	s.revokeAll(a)
	a.usedAt = time.Time{}
	a.linesUntil = now.Add(lateLineTime)
	s.changes.Closed = append(s.changes.Closed, a.client)
}

// FailWithin ends the trials of the clients in a prefix that has just been firewalled.
func (s *Schedule) FailWithin(p netip.Prefix, now time.Time) {
	for _, a := range s.active {
		if !p.Overlaps(a.client) {
			continue
		}

		r, _ := s.records.get(a.client)
		t := r.trialOf(a)
		outcome := Failed
		if a.isDaily {
			outcome = Expired // it continues if the firewall ends early
		}
		if t.Outcome == Running {
			t.end(outcome, now)
			t.Offence = maillog.UnknownRecipient
			s.records.put(a.client, r)
		}
		a.isPending = false
		s.close(a, now)
	}
}

// cancel ends a trial. Further log lines are no part of it. A daily trial resumes if its client is blocked again within
// its period, but its earlier mail does not lift that block.
func (s *Schedule) cancel(a *access, now time.Time) {
	s.revokeAll(a)
	delete(s.active, a.trialKey)

	r, found := s.records.get(a.client)
	if !found {
		return
	}
	if a.isDaily {
		r.daily.messages = 0
	} else {
		r.last.end(Expired, now)
	}
	s.records.put(a.client, r)
}

// Expire revokes the connections and offers whose time is up, and deletes old records. It also cancels a trial if
// getsTrials no longer holds for its latest attempt, as after a manual block. Records age by the trusted clock, so
// that a wrong system clock does not delete them. It returns an address of each client that has passed a daily trial.
func (s *Schedule) Expire(now, trustedNow time.Time, getsTrials func(Connection) bool) (passed []netip.Addr) {
	for _, a := range s.active {
		r, _ := s.records.get(a.client)
		if a.linesUntil.IsZero() { // the lines that were logged while the agent was down are still to be read
			a.expectLinesUntil(later(now, r.trialOf(a).End))
			a.offendedAt = now
		} else if a.isDaily {
			s.finishDaily(a, &r, now)
		}
		if a.hasPassed {
			a.hasPassed = false
			passed = append(passed, cmp.Or(a.sender, a.client.Addr()))
		}

		// If only the port of the latest attempt has been closed, the trial continues on the others.
		for c := range a.deadlines {
			if c.Service != a.attempt.Service && !getsTrials(a.attempt) && getsTrials(c) {
				a.attempt = c
				s.withdrawOffers(a)
			}
		}

		clockWasAhead := a.linesUntil.Sub(now) > 2*a.period()
		isInUse := len(a.offers)+len(a.deadlines) > 0
		isOver := clockWasAhead || !now.Before(a.linesUntil)
		isStopped := !isOver && isInUse && !getsTrials(a.attempt)
		if isOver || isStopped {
			s.cancel(a, now)
			continue
		}

		if !a.isPending && !r.trialOf(a).isRunning(now) {
			s.withdrawOffers(a)
		}
		for c, deadline := range a.deadlines {
			// A manual block of the MX ports ends the connections there, and lets the trial continue on the others.
			isPortClosed := c.Service != a.attempt.Service && !getsTrials(c)
			if !now.Before(deadline) || isPortClosed {
				s.revoke(a, c)
			}
		}
	}

	s.records.expire(trustedNow)
	return passed
}
