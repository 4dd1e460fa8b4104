package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file takes in what the agent has found out about a source by asking the DNS.

// Listed takes in what DNS lists say of a source. points is the sum over all lists, and lists has their names. It returns a
// verdict if there is one to give; the listing alone may be enough.
//
// A listing counts once, however often it is found. So a source does not reach the threshold by being asked about every hour. Points of
// zero or less change nothing: what lists say for a source is the caller's to heed.
func (s *Scorer) Listed(source netip.Addr, points float64, lists string, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() || !(points > 0) {
		return v, false
	}
	ok = s.judgeFinding(source, maillog.DNSListed, now, &v, func(r *record, _ *ledger) Charge {
		r.listed = max(r.listed, float32(min(points, 1e6))*s.rules.rows[listed].points[Spams])
		return Spams
	})
	v.Evidence.Lists = lists
	return v, ok
}

// Nameless takes in that a source has no reverse name, or none that leads back to it. Its balance as no mail server rises to points, if it
// is between 0 and that.
func (s *Scorer) Nameless(source netip.Addr, points float64, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() || !(points > 0) {
		return v, false
	}
	ok = s.judgeFinding(source, maillog.NoRDNS, now, &v, func(r *record, l *ledger) Charge {
		if more := points - float64(r.balance[NoServer]); more > 0 && r.balance[NoServer] >= 0 && !s.site.hasUsers(s.keys.of(source), r) {
			s.rules.apply(r, l, noReverseName, more, 1)
		}
		return NoServer
	})
	return v, ok
}

// Confirmed takes in n refusals by the mail server because of a DNS list, which a query of the agent's own has confirmed. Each
// has that many points.
func (s *Scorer) Confirmed(source netip.Addr, n int, points float64, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() || !(points > 0) {
		return v, false
	}
	ok = s.judgeFinding(source, maillog.DNSBLReject, now, &v, func(r *record, l *ledger) Charge {
		return s.rules.apply(r, l, listed, min(points, 1e6)*float64(min(max(n, 1), maxCount)), 1)
	})
	return v, ok
}

// judgeFinding lets change move the balances of a source, and judges it by the charge that change returns.
func (s *Scorer) judgeFinding(source netip.Addr, kind maillog.Kind, now time.Time, v *Verdict, change func(*record, *ledger) Charge) bool {
	at, k := unix(now), s.keys.of(source)
	h := s.keys.hash(k)
	slot, r, _ := s.sources.open(k, h, at, false)
	s.rules.forward(r, at, at)
	l := s.sources.ledgers.open(slot, h, r, at)
	l.count(kind, 1)
	before := r.highest()
	charge := change(r, l)
	return s.judgeNetworks(k, r, l, networkPoints(before, r.highest()-before, false), at, at, now, v) || s.judge(k, r, l, charge, at, at, now, v)
}
