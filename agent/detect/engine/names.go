package engine

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// This file finds out whether a client has a verified name, which prevents a firewall and replaces the retry for a
// trial. A broken resolver can answer NXDOMAIN for every client, so that answer leads to a firewall only if another
// client has just had a name.

const (
	nameLookupInterval = time.Hour
	nameRetryInterval  = 5 * time.Minute

	maxVerifiedSources = 4096
	// attemptLookupInterval keeps the attempts of a botnet from crowding out the lookups for the allowlist.
	attemptLookupInterval = 100 * time.Millisecond
)

type nameLookup struct {
	addr   netip.Addr
	at     time.Time
	result allowance.NameState
}

type nameLookups struct {
	bySource recent.LRU[netip.Prefix, nameLookup]
	verified recent.LRU[netip.Prefix, time.Time] // trusted time at which each source last had a verified name

	lastVerified time.Time  // trusted time at which a public client last had a verified name
	otherSender  netip.Addr // a recent sender whose lookup can show that the resolver works
	lastAdoption time.Time  // see adoptFirewalled
	lastAttempt  time.Time  // see lookUpForAttempt
}

// isPublic reports whether an address is on the Internet. The name of any other may come from /etc/hosts.
func isPublic(a netip.Addr) bool { return a.IsGlobalUnicast() && !a.IsPrivate() }

// recordVerifiedName records that a client had a verified name at the time t, which shows that DNS works.
func (e *Engine) recordVerifiedName(a netip.Addr, t time.Time) {
	*e.names.verified.Touch(e.sourceOf(a), maxVerifiedSources) = t
	if isPublic(a) && !slices.Contains(e.ownAddrs, a) {
		e.names.lastVerified = t
	}
}

// hasVerifiedName reports whether a log line or a lookup has shown the name of a client within a day.
func (e *Engine) hasVerifiedName(a netip.Addr, now time.Time) bool {
	at := e.names.verified.Get(e.sourceOf(a))
	return at != nil && e.opts.Table.TrustedNow(now).Sub(*at) < 24*time.Hour
}

// lookUpForAttempt requests the name of a client that lacks only a retry for its trial. The log has not shown it if the
// client's network is blocked, or if the server is OpenSMTPD. With a name, the retransmitted SYN still passes.
func (e *Engine) lookUpForAttempt(in Attempt) {
	if e.at.Now.Sub(e.names.lastAttempt).Abs() >= attemptLookupInterval {
		e.names.lastAttempt = e.at.Now
		e.out.PTRQueries = append(e.out.PTRQueries, PTRQuery{Client: in.Peer.Addr(), attempt: &in})
	}
}

// resolverWorks reports whether another client has recently had a name, since the attack of the client with ledger l.
func (e *Engine) resolverWorks(l *allowance.Ledger) bool {
	verified := e.names.lastVerified
	return verified.Unix() >= l.Traffic.Since && e.at.Trusted().Sub(verified) < nameLookupInterval
}

// lastLookup returns the latest lookup for a client, which is zero if there was none.
func (e *Engine) lastLookup(a netip.Addr) nameLookup {
	if last := e.names.bySource.Get(e.sourceOf(a)); last != nil {
		return *last
	}
	return nameLookup{}
}

// currentName returns the result of the latest lookup, and reports whether another is due.
func (e *Engine) currentName(a netip.Addr, l *allowance.Ledger) (state allowance.NameState, isDue bool) {
	last := e.lastLookup(a)
	interval := nameRetryInterval
	switch {
	case last.at.IsZero(): // only the first lookup delays a block
		return allowance.NamePending, true
	case last.result == allowance.NameUnproven && e.resolverWorks(l):
		interval = 0
	case last.result == allowance.NameMissing && last.addr == a: // a mail server may share its IPv6 network with a bot
		interval = nameLookupInterval
	}

	switch {
	case e.at.Now.Sub(last.at).Abs() < interval:
		return last.result, false
	case last.result == allowance.NameUnproven, last.result == allowance.NameMissing:
		return allowance.NameOutdated, true
	}
	return allowance.NameFailed, true
}

// lookUpName requests the name of a client if a lookup is due.
func (e *Engine) lookUpName(a netip.Addr, l *allowance.Ledger) {
	state, isDue := e.currentName(a, l)
	if !isDue {
		return
	}

	if other := e.names.otherSender; other.IsValid() && !e.resolverWorks(l) {
		e.out.PTRQueries = append(e.out.PTRQueries, PTRQuery{Client: other})
		e.names.otherSender = netip.Addr{}
	}
	e.out.PTRQueries = append(e.out.PTRQueries, PTRQuery{Client: a})
	*e.names.bySource.Touch(e.sourceOf(a), allowance.MaxLedgers) = nameLookup{addr: a, at: e.at.Now, result: state}
}

// finishLookup records the result of a query from lookUpName, and continues enforceAllowance.
func (e *Engine) finishLookup(a netip.Addr, state resolve.State) {
	l := e.ledgerOf(a)
	last := e.names.bySource.Get(e.sourceOf(a))
	switch {
	case l == nil || last == nil: // it is another sender, or an operator has unblocked the client meanwhile
		e.names.bySource.Delete(e.sourceOf(a))
		return
	case state == resolve.StateVerified:
		e.updateLedger(l, allowance.LocalUpdate{Addr: a, Update: allowance.Update{Traits: allowance.VerifiedName}})
		e.names.bySource.Delete(e.sourceOf(a))
	case state != resolve.StateNone && state != resolve.StateMismatch:
		last.result = allowance.NameFailed
	case e.resolverWorks(l):
		last.result = allowance.NameMissing
	default:
		last.result = allowance.NameUnproven
	}
	e.enforceAllowance(a, l)
}
