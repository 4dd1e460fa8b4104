package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// An IPv6 /64 is scored as one source, because one host can use any address in it. However, some providers put many
// customers into one /64, so package policy blocks single addresses first if the /64 contains a known sender. This file
// keeps the offences of one address from counting against the others.

// HasHistory reports whether the source that contains a has recently had mail accepted or a successful login.
func (s *Scorer) HasHistory(a netip.Addr) bool {
	k := s.keys.sourceKey(a)
	_, r, _ := s.sources.get(k)
	return r != nil && (r.acceptedMessages() > 0 || s.site.hasUsers(k, r))
}

// addressHash returns the key of a single IPv6 address in siteProfile.legitimate.
func (s *siteProfile) addressHash(a netip.Addr) uint32 { return uint32(s.keys.hash(addressKey(a))) }

// isBlockedIndividually reports whether an event comes from an address that is blocked while the rest of its source is
// not. Such events come from sessions that were open at the time of the block, and from replay.
func (s *Scorer) isBlockedIndividually(k key, e *maillog.Event, now time.Time) bool {
	scope := block.ScopeMX
	if e.Kind == maillog.AuthFailure && !e.PasswordUnchecked {
		scope = block.ScopeAll
	}
	return s.cfg.Blocked != nil && s.cfg.Blocked(netip.PrefixFrom(e.Source, 128), scope, now) &&
		!s.cfg.Blocked(s.keys.prefix(k), scope, now)
}

// isPenalizedForNeighbors reports whether a block of a would be based on the offences of other addresses in its source.
// That is the case if a has sent mail or logged in and the other offenders have not, until the score reaches twice the
// threshold. before is the source's highest score before the current offence.
func (s *Scorer) isPenalizedForNeighbors(r *record, a netip.Addr, before float32) bool {
	if before < 1 {
		r.flags &^= flagUnknownNeighbor
	}
	if !s.site.legitimate.has(s.site.addressHash(a)) {
		r.flags |= flagUnknownNeighbor
		return false
	}
	return r.flags&flagUnknownNeighbor != 0 && !s.rules.reachesThreshold(float64(r.highestScore())/2)
}
