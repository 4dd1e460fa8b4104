package score

import (
	"encoding/binary"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// An IPv6 /64 is scored as one source, because one host can use any address in it. However, some providers put many
// customers into one /64. If a /64 contains a known sender, package engine therefore starts by blocking single
// addresses. This file keeps the offences of one address from counting against the other addresses in its /64.

// isBlockedIndividually reports whether an event comes from an IPv6 address that is blocked while the rest of its
// prefix is not. A blocked address can still produce events through sessions that were already open, or when old logs
// are replayed.
func (s *Scorer) isBlockedIndividually(k sourceKey, e *maillog.Event, now time.Time) bool {
	scope := scopeToBlock(e)
	return s.keys.isMultiAddress(k) && s.isPrefixBlocked(netip.PrefixFrom(e.Source, 128), scope, now) &&
		!s.isPrefixBlocked(s.keys.prefix(k), scope, now)
}

// scopeToBlock returns the ports that a block for an offence closes.
func scopeToBlock(e *maillog.Event) block.Scope {
	if e.Kind == maillog.AuthFailure && !e.PasswordUnchecked {
		return block.ScopeAll
	}
	return block.ScopeMX
}

// hasPointsOfNeighbor reports whether an offender must not be blocked yet, because it has delivered mail or logged in,
// and its source has points from another address that has done neither. Twice the threshold blocks it anyway.
func (s *Scorer) hasPointsOfNeighbor(src offenderState) bool {
	isFarOverThreshold := s.rules.reachesThreshold(float64(src.highestScore()) / 2)
	if !src.history.hasAddress || src.scoreBefore < minVisiblePoints || isFarOverThreshold {
		return false
	}

	lastOffender, _ := s.offenderIn(src.key, src.addr, src.history)
	legitimate := &s.site.addresses
	return lastOffender != src.addr && legitimate.mayHave(s.site.ipv6Key(src.addr), src.updatedAt) &&
		!legitimate.has(s.site.ipv6Key(lastOffender), src.updatedAt)
}

// isExemptIndividually reports whether an IPv6 address is exempt while the rest of its prefix is not. Loopback has no
// neighbors that its offences could get blocked.
func (s *Scorer) isExemptIndividually(k sourceKey, a netip.Addr, now time.Time) bool {
	hasNeighbors := s.keys.isMultiAddress(k) && !a.IsLoopback()
	return hasNeighbors && s.isExempt(netip.PrefixFrom(a, 128), now) && !s.isExempt(s.keys.prefix(k), now)
}

// An exemptTally holds the points of an individually exempt address, which are no part of the score of its source.
type exemptTally struct {
	points    float64
	updatedAt uint32
}

// maxExemptTallies limits the number of addresses with an exemptTally.
const maxExemptTallies = 1024

// tallyExemptOffence adds an offence of an individually exempt address to its tally. It reports whether the address has
// reached the block threshold, and then starts again. It uses only the basic rule for each kind of offence, and gives
// no credit, because the result only shows the operator that an allowlist entry is in use.
func (s *Scorer) tallyExemptOffence(e *maillog.Event, t timing) bool {
	tally := s.exemptTallies.Touch(e.Source, maxExemptTallies)
	if t.at > tally.updatedAt {
		tally.points *= s.rules.penaltyDecay.factor(t.at - tally.updatedAt)
		tally.updatedAt = t.at
	}

	points := s.cfg.Weights[e.Kind]
	if rule := rules.ForKind[e.Kind]; rule != rules.None {
		points = s.rules.penalty(rule, 1)
	}
	tally.points += points * float64(eventCount(e))

	if !s.rules.reachesThreshold(tally.points) {
		return false
	}
	s.exemptTallies.Delete(e.Source)
	return true
}

// isBlocked reports whether the address a of source k is blocked. It may be blocked or unblocked alone.
func (s *Scorer) isBlocked(k sourceKey, a netip.Addr, scope block.Scope, now time.Time) bool {
	p := s.keys.prefix(k)
	if s.keys.isMultiAddress(k) {
		p = netip.PrefixFrom(a, 128)
	}
	return s.isPrefixBlocked(p, scope, now)
}

// offenderIn returns the address that a verdict on source k is about, given any address a of that source. It prefers
// the address of the source's latest offence, because a may only have delivered mail. It returns false if no single
// address is known.
func (s *Scorer) offenderIn(k sourceKey, a netip.Addr, hist *offenceHistory) (netip.Addr, bool) {
	if !s.keys.isMultiAddress(k) {
		return a, true
	}
	if hist == nil || !hist.hasAddress {
		isWholeSource := a == s.keys.prefix(k).Addr() // peers report a source by its first address
		return a, !isWholeSource
	}

	// Combine the network part of a with the host part of the offender.
	address := a.As16()
	binary.BigEndian.PutUint64(address[8:], hist.lastAddress)
	return netip.AddrFrom16(address), true
}
