package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// An IPv6 /64 is scored as one source, because one host can use any address in it. But some providers put many
// customers into one /64. If it has a known sender, package policy therefore blocks single addresses first. This file
// keeps the points of one address from being held against the others.

// HasHistory reports whether mail was recently accepted, or a user has logged in, from the source that contains a.
func (s *Scorer) HasHistory(a netip.Addr) bool {
	k := s.keys.of(a)
	_, r, _ := s.sources.get(k)
	return r != nil && (r.messages() > 0 || s.site.hasUsers(k, r))
}

// addressHash is the key in goodNetworks for a single IPv6 address.
func (x *site) addressHash(a netip.Addr) uint32 { return uint32(x.keys.hash(addressKey(a))) }

// blockedAlone reports whether an offence is from an address that is blocked while the rest of its source is not. Such
// lines come from sessions that were open at the time of the block, and from replay.
func (s *Scorer) blockedAlone(k key, e *maillog.Event, now time.Time) bool {
	scope := block.ScopeMX
	if e.Kind == maillog.AuthFailure && !e.Untried {
		scope = block.ScopeAll
	}
	return s.cfg.Blocked != nil && s.cfg.Blocked(netip.PrefixFrom(e.Source, 128), scope, now) &&
		!s.cfg.Blocked(s.keys.prefix(k), scope, now)
}

// blamesNeighbor reports whether a block of a would rest on the offences of other addresses in its source. That is so if
// a has sent mail or logged in and the others have not, until the points reach twice the threshold. before is the
// source's highest balance before the offence of a.
func (s *Scorer) blamesNeighbor(r *record, a netip.Addr, before float32) bool {
	if before < 1 {
		r.flags &^= flagMixed
	}
	if !s.site.goodNetworks.has(s.site.addressHash(a)) {
		r.flags |= flagMixed
		return false
	}
	return r.flags&flagMixed != 0 && !s.rules.enough(float64(r.highest())/2)
}
