package flood

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file decides which sessions count against their client during a flood.
//
// The time for which a session has kept the server waiting is a debt of its client and of the client's network. The
// client pays by having a message accepted or by logging in, which cancels its debt. It does not matter who ended the
// session.
//
// A debt first lowers the client's priority for admission (see priorities.go). A session that completes
// clientDebtLimit of new debt also counts as a stall, for which the scorer adds points. For example, a bot that sends
// nothing for four seconds after the greeting has one stall. A mail server that is as slow but delivers has none.

const (
	// A client or a network with this much debt has the lowest priority.
	clientDebtLimit  = 2 * time.Second
	networkDebtLimit = 20 * time.Second

	// logDelay is the time that the log gets to show the result of a session.
	logDelay = 2 * time.Second
	// minStallInterval is the least time between two stalls of a client that sends commands. A slow mail server with
	// several queued messages stalls several sessions in a row for the same reason.
	minStallInterval = 30 * time.Second

	// On the submission ports, a user may hold a connection or type slowly. A client is taken for a bot only if it
	// holds more than maxUserSessions at a time, or has sent nothing in more than maxSilentSessions.
	maxUserSessions   = 12
	maxSilentSessions = 3

	// For limitedTime after a client has reached a per-client limit of the mail server, it incurs debts even without a
	// flood. One address can hold half of Postfix's processes, but cannot fill it.
	limitedTime = 2 * time.Minute

	accountTTL  = 10 * time.Minute // time without changes after which an account is deleted
	maxAccounts = 1 << 17
)

// An account holds the debt of a client or a network.
type account struct {
	debt      time.Duration // since the last payment
	updatedAt time.Time

	// These fields are used only for a client.
	paidAt         time.Time     // last accepted message or login
	deferredAt     time.Time     // last temporary rejection, such as greylisting
	limitedAt      time.Time     // last time that it reached a per-client limit of the mail server
	stalledAt      time.Time     // end of the last session that counted as a stall
	countedDebt    time.Duration // debt at stalledAt
	silentSessions int           // sessions in which it has sent nothing
	mostSessions   int           // the most sessions that it has held at a time
}

// debts holds the accounts of clients and networks. It is safe for concurrent use. The zero value is ready to use.
type debts struct {
	mu         sync.Mutex
	accounts   map[netip.Prefix]account
	limitedAt  time.Time // the latest account.limitedAt of all clients
	lastExpiry time.Time
}

// of returns the account of a client or a network, which is empty if there is none.
func (d *debts) of(p netip.Prefix) account {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.accounts[p]
}

// update calls change with the account of a client or a network, and stores the result.
func (d *debts) update(p netip.Prefix, now time.Time, change func(*account)) {
	d.mu.Lock()
	defer d.mu.Unlock()

	// If the table is full, keep only the clients that have just paid. If even those fill it, start again.
	if len(d.accounts) >= maxAccounts {
		maps.DeleteFunc(d.accounts, func(_ netip.Prefix, a account) bool { return now.Sub(a.paidAt) > time.Minute })
	}
	if d.accounts == nil || len(d.accounts) >= maxAccounts {
		d.accounts = map[netip.Prefix]account{}
	}

	a := d.accounts[p]
	change(&a)
	a.updatedAt = now
	d.accounts[p] = a
	if a.limitedAt.After(d.limitedAt) {
		d.limitedAt = a.limitedAt
	}
}

// observe records a payment, a deferral, or that a client has reached a limit of the mail server.
func (d *debts) observe(e *maillog.Event, now time.Time) {
	switch {
	case !e.Source.IsValid(): // the event names no client
	case e.Kind == maillog.Delivered || e.Kind == maillog.AuthSuccess:
		source := sourceOf(e.Source)
		d.update(source, now, func(a *account) { *a = account{paidAt: now} })
		d.update(networkOf(source), now, func(a *account) { a.debt = max(0, a.debt-networkDebtLimit) })
	case e.Kind == maillog.RateLimit:
		d.update(sourceOf(e.Source), now, func(a *account) { a.limitedAt = now })
	case e.Kind == maillog.Greylisted || e.Temporary:
		d.update(sourceOf(e.Source), now, func(a *account) { a.deferredAt = now })
	}
}

// isPaid reports whether a session's client has paid since the session was opened, or up to logDelay earlier.
func (d *debts) isPaid(s *session) bool {
	return d.of(s.source).paidAt.After(s.openedAt.Add(-logDelay))
}

// charge adds the debt of a session that has ended, and reports whether it counts as a stall. onSubmission is set for
// a session on a submission port.
func (d *debts) charge(s *session, onSubmission bool, now time.Time) (isStall bool) {
	// A client that was deferred or evicted had no chance to pay. That excuses it unless it had used up its allowance.
	isDeferred := d.of(s.source).deferredAt.After(s.openedAt.Add(-logDelay))
	couldNotPay := (isDeferred || s.isEvicted) && s.allowance >= 0
	if d.isPaid(s) || couldNotPay || s.isTransferring() {
		return false
	}

	d.update(networkOf(s.source), now, func(a *account) { a.debt += s.wasted() })
	d.update(s.source, now, func(a *account) {
		a.debt += max(0, s.wasted()-s.dialogueTime())
		a.mostSessions = max(a.mostSessions, s.mostSessions)
		if !s.SentData && s.firstSeen.Equal(s.openedAt) { // a connection that outlives its eviction counts once
			a.silentSessions++
		}

		// Sessions that were open at the same time count once, because one network problem stalls them all.
		wasOpenAtStall := !s.firstSeen.After(a.stalledAt)
		followsStall := s.SentData && s.lastSeen.Sub(a.stalledAt) < minStallInterval
		mayBeUser := onSubmission && a.mostSessions <= maxUserSessions && a.silentSessions <= maxSilentSessions
		mayBeServer := isDeferred && s.SentData && s.name != noServerName // some bulk senders idle after any reply
		isExcused := wasOpenAtStall || followsStall || mayBeUser || mayBeServer

		isStall = a.debt-a.countedDebt >= clientDebtLimit && s.isClientAtFault() && !isExcused
		if isStall {
			a.stalledAt = s.lastSeen
			a.countedDebt = a.debt
		}
	})
	return isStall
}

// isLimited reports whether a client has recently reached a per-client limit.
func (d *debts) isLimited(source netip.Prefix, now time.Time) bool {
	return now.Sub(d.of(source).limitedAt) < limitedTime
}

// isAnyLimited reports whether isLimited may hold for any client.
func (d *debts) isAnyLimited(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now.Sub(d.limitedAt) < limitedTime
}

// expire deletes the old accounts, once a minute.
func (d *debts) expire(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now.Sub(d.lastExpiry) >= time.Minute {
		d.lastExpiry = now
		maps.DeleteFunc(d.accounts, func(_ netip.Prefix, a account) bool { return now.Sub(a.updatedAt) > accountTTL })
	}
}
