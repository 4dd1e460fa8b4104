package score

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
)

// This file merges the scores that peers in the cluster report for a source (an IPv4 address or an IPv6 network), and
// provides this node's scores to them.
//
// The reports are kept apart from the local scores, and are added only when the scorer decides on a block. For example,
// a source with 40 points here and 60 on two peers reaches the default threshold of 100. If the peers have also
// accepted two of its messages, it has 48 points less.

// A peerScore holds the penalty and the credit that peers report for a source.
type peerScore struct {
	penalty          float32 // penalty points, which decay at the same rate as local points
	acceptedMessages float32 // number of messages that peers accepted
	updatedAt        uint32
}

const (
	maxPeerScores      = 1 << 15
	evictionSampleSize = 8 // entries sampled to choose one for eviction
	// maxPeerPenalty caps the total penalty from all peers, as a fraction of the block threshold. Package replica also
	// caps the penalty from each single peer at half of the threshold.
	maxPeerPenalty = 0.75
	// maxPeerCredit caps the total credit from all peers, as a multiple of the block threshold.
	maxPeerCredit    = 5
	pointsPerMessage = 24 // credit for one accepted message
)

// peerPoints returns the penalty minus the credit that peers report for a source, at the given time.
func (s *Scorer) peerPoints(k sourceKey, at uint32) float64 {
	score, ok := s.peerScores[k]
	if !ok {
		return 0
	}

	weight := s.rules.defs[rules.PeerScore].Points[rules.CategoryDictionary] // the same in each category that it has
	penalty := float64(score.penalty * weight)
	if at > score.updatedAt {
		penalty *= s.rules.penaltyDecay.factor(at - score.updatedAt)
	}

	credit := pointsPerMessage * float64(score.acceptedMessages)
	return min(penalty, maxPeerPenalty*s.cfg.Threshold) - min(credit, maxPeerCredit*s.cfg.Threshold)
}

// evictionTime returns the time by which the score is ranked for eviction. A score with credit counts as newer, so that
// offenders are evicted first.
func (s peerScore) evictionTime() uint32 {
	if s.acceptedMessages > 0 {
		return s.updatedAt + uint32(creditHalfLife/time.Second)
	}
	return s.updatedAt
}

// makeRoom deletes an entry if storing newKey would take the map beyond limit entries. It deletes the oldest of a few
// sampled ones, because searching the whole map on every call would stall the agent.
func makeRoom[V any](entries map[sourceKey]V, newKey sourceKey, limit int, timeOf func(V) uint32) {
	if _, exists := entries[newKey]; exists || len(entries) < limit {
		return
	}

	var oldest sourceKey
	sampled := 0
	for k, v := range entries {
		if sampled == 0 || timeOf(v) < timeOf(entries[oldest]) {
			oldest = k
		}

		sampled++
		if sampled == evictionSampleSize {
			break
		}
	}
	delete(entries, oldest)
}

// SetPeerScore sets the penalty points and the number of accepted messages that peers report for a source, replacing
// the previous values. Shared scores let the cluster detect an attacker that spreads its attempts over all nodes, and
// give a host that delivers to one node credit on all of them. SetPeerScore returns no verdict for a source that has
// not offended on this node, because the peers that it attacks can block it themselves.
//
// Peers report an IPv6 source by the first address of its prefix. The verdict's Offender is then the address that last
// offended on this node.
func (s *Scorer) SetPeerScore(source netip.Addr, points, accepted float64, now time.Time) (v Verdict, ok bool) {
	if !source.IsValid() {
		return v, false
	}
	k := s.keys.sourceKey(source)
	slot, r, hist := s.sources.get(k)
	if r == nil {
		return v, false
	}

	t := s.clock.timingAt(now)
	s.rules.decay(r, t)

	if !(points > 0) { // also true for NaN
		points = 0
	}
	if !(accepted > 0) {
		accepted = 0
	}

	// An empty report is stored only to replace an earlier one.
	if _, hasScore := s.peerScores[k]; hasScore || points+accepted > 0 {
		makeRoom(s.peerScores, k, maxPeerScores, peerScore.evictionTime)
		s.peerScores[k] = peerScore{
			penalty:          float32(min(points, maxScore)),
			acceptedMessages: float32(min(accepted, maxScore)),
			updatedAt:        t.at,
		}
	}
	s.sources.dirty.add(slot)

	// The peers' points count only in the source's highest category except brute force, and only if it has offended
	// on this node.
	category := rules.CategoryDictionary
	for other := range rules.CategoryBruteForce { // it is the last category
		if r.categoryPoints(other) > r.categoryPoints(category) {
			category = other
		}
	}

	hasOffendedHere := r.categoryPoints(category) >= 1 || s.untrustedComplaintPoints(k, r) != 0
	if !hasOffendedHere {
		return v, false
	}

	offender, isIdentified := s.offenderIn(k, source, hist)
	if !isIdentified {
		return v, false
	}

	src := offenderState{sourceRecord: r, key: k, history: hist, addr: offender}
	ok = s.evaluate(src, category, t, &v)
	if ok {
		v.Offender = offender
	}
	return v, ok
}

// LocalScore returns this node's own view of a source, for replication to peers. The results are its highest score in
// any category except brute force, and its number of accepted messages. DNSBL points are excluded, because each node
// queries the DNSBLs itself.
func (s *Scorer) LocalScore(source netip.Addr, now time.Time) (points, accepted float64, ok bool) {
	_, r, _, ok := s.decayedCopy(source, now)
	if !ok {
		return 0, 0, false
	}

	points = float64(max(0, slices.Max(r.scores[:rules.CategoryBruteForce])))
	credit := max(0, -r.scores[rules.CategoryDictionary])
	return points, float64(credit) / pointsPerMessage, true
}
