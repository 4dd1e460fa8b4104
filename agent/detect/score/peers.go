package score

import (
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file merges the scores that peers in the cluster report for a source (an IPv4 address or an IPv6 network), and
// provides this node's scores to them.
//
// The reports are kept apart from the local scores, and are added only when the scorer decides on a block. For example,
// a source with 40 points here and 60 on two peers reaches the default threshold of 100. If the peers have also
// accepted two of its messages, it has 48 points less.
//
// A sender whose recipient is deferred tries it again on the next MX host. A recipient counts once on one host, so the
// peers' points count only for the share of their recipients that the source has not tried here.

// A SharedScore is what one node, or all peers together, report about a source.
type SharedScore struct {
	Points   float64
	Accepted float64         // number of accepted messages
	Names    sketch.Hashes64 // the unknown recipients behind the points; see maillog.PortableHash
}

// A peerScore holds the penalty and the credit that peers report for a source.
type peerScore struct {
	penalty          float32 // penalty points, which decay at the same rate as local points
	acceptedMessages float32 // number of messages that peers accepted
	names            sketch.Hashes64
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

// peerPoints returns the penalty minus the credit that peers report for a source, at the time of its record.
func (s *Scorer) peerPoints(k sourceKey, r *sourceRecord) float64 {
	score, ok := s.peerScores[k]
	if !ok {
		return 0
	}

	weight := s.rules.defs[rules.PeerScore].Points[rules.CategoryDictionary] // the same in each category that it has
	penalty := float64(score.penalty * weight)
	if r.updatedAt > score.updatedAt {
		penalty *= s.rules.penaltyDecay.factor(r.updatedAt - score.updatedAt)
	}
	if hist := s.sources.history(r); hist != nil && score.names != 0 {
		newNames := score.names &^ hist.portableNames
		penalty *= float64(newNames.Len()) / float64(score.names.Len())
	}
	penalty = min(penalty, maxPeerPenalty*s.cfg.Threshold)

	// If the log is read late, the report is newer than the record. It adds only to what is left of the local points.
	if score.updatedAt > r.updatedAt {
		local := float64(max(0, slices.Max(r.scores[:rules.CategoryBruteForce])))
		decayed := local * (1 - s.rules.penaltyDecay.factor(score.updatedAt-r.updatedAt))
		penalty = max(0, penalty-decayed)
	}

	credit := pointsPerMessage * float64(score.acceptedMessages)
	return penalty - min(credit, maxPeerCredit*s.cfg.Threshold)
}

// recordPortableName records the recipient of an offence. It first forgets those whose points have decayed.
func (s *Scorer) recordPortableName(src offenderState, e *maillog.Event) {
	if src.secondsSinceOffence > int64(2*s.cfg.HalfLife/time.Second) {
		src.history.portableNames = 0
	}
	if e.PortableRecipient != noName {
		src.history.portableNames.Add(e.PortableRecipient)
	}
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
func (s *Scorer) SetPeerScore(source netip.Addr, report SharedScore, now time.Time) (v Verdict, ok bool) {
	// The stored record keeps the time of the log, or lines that are read late would lose points as they are added.
	k, r, _, isTracked := s.decayedCopy(source, now)
	if !isTracked {
		return v, false
	}
	t := s.clock.timingAt(now)

	points, accepted := report.Points, report.Accepted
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
			names:            report.Names,
			updatedAt:        t.at,
		}
	}
	return s.evaluateWithPeers(source, &r, t)
}

// Reevaluate repeats the decision on a source's last event, with the score that its peers have reported since.
func (s *Scorer) Reevaluate(source netip.Addr, now time.Time) (v Verdict, ok bool) {
	_, r, _ := s.sources.get(s.keys.sourceKey(source))
	if r == nil {
		return v, false
	}
	return s.evaluateWithPeers(source, r, s.clock.timingAt(now))
}

func (s *Scorer) evaluateWithPeers(source netip.Addr, r *sourceRecord, t timing) (v Verdict, ok bool) {
	k := s.keys.sourceKey(source)
	hist := s.sources.history(r)
	sum := s.tally(k, r, anyCategory)
	category := highestOf(sum.points[:rules.CategoryBruteForce])
	hasOffendedHere := sum.points[category]-sum.peerPoints[category] >= 1
	if !hasOffendedHere {
		return v, false
	}

	offender, isIdentified := s.offenderIn(k, source, hist)
	if !isIdentified {
		return v, false
	}

	src := offenderState{sourceRecord: r, key: k, history: hist, addr: offender}
	ok = s.evaluate(src, category, t, &v)
	v.Offender = offender
	return v, ok
}

// LocalScore returns this node's own view of a source, for replication to peers. The points are its highest score in
// any category except brute force. DNSBL points are excluded, because each node queries the DNSBLs itself.
func (s *Scorer) LocalScore(source netip.Addr, now time.Time) (local SharedScore, ok bool) {
	_, r, hist, ok := s.decayedCopy(source, now)
	if !ok {
		return local, false
	}

	highest := slices.Max(r.scores[:rules.CategoryBruteForce])
	dictionary := r.scores[rules.CategoryDictionary]
	local.Points = float64(max(0, highest))
	local.Accepted = float64(max(0, -dictionary)) / pointsPerMessage
	if hist != nil && dictionary == highest {
		local.Names = hist.portableNames
	}
	return local, true
}
