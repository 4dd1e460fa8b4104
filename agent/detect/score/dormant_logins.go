package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
)

// A login name is dormant if it has not logged in for weeks. A device in an office may retry such a name every few
// seconds, because its account was deleted or its name is mistyped. A block would lock out the users there, so these
// retries add no points. A guesser at that address writes the same log lines, and can therefore guess the passwords of
// a few dormant names. The engine alerts the operator instead.

// minOfficeLogins is the number of daily logins for which a source must have credit to count as an office.
const minOfficeLogins = 3

// mayBeOfficeWithDevice reports whether users regularly log in from a source, and a few devices explain the names that
// it has retried rapidly.
func (src offenderState) mayBeOfficeWithDevice() bool {
	isRapid := func(n triedName) bool { return n.runLen >= maxRunLen }
	rapidNames := src.history.names.countIf(loginName, src.updatedAt, isRapid)
	return src.loginCredit() >= minOfficeLogins && rapidNames <= maxDevicesPerSource
}

// ObservePeerAccount records that a name which seemed dormant is that of an account on a peer. It adds the points for
// the given number of rapid retries from a, which were excused as a RapidDormantLogin.
func (s *Scorer) ObservePeerAccount(a netip.Addr, name uint64, retries int, now time.Time) (v Verdict, ok bool) {
	t := s.clock.timingAt(now)
	s.site.logins.add(nameKey(name), t.at)

	src := s.startOffence(a, t)
	category := s.rules.applyRule(src.sourceRecord, src.history, rules.RapidLoginRetry, float64(retries), 1)
	ok = s.evaluate(src, category, t, &v)
	return v, ok
}
