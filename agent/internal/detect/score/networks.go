package score

import (
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A networkScore holds the score of a /24, /56 or /48. An attacker may control a whole network, so each offending
// source adds a few points to its network. A network is blocked only if its score is high and no accepted mail or login
// has come from it for two weeks. Without the second condition, an attacker could get a hosting provider's other
// customers blocked by renting just fourteen addresses.
type networkScore struct {
	prefixKey   uint64 // first 64 bits of the prefix, as in sourceKey.hi; 0 marks a free slot
	updatedAt   uint32 // time at which decay was last applied to the points
	evaluatedAt uint32 // when the network was last evaluated for a block
	points      float32
	prefixLen   uint8
	priorBlocks uint8
	flags       uint8
	offenders   sketch.ByteSet // bitmap of the offending hosts, /64s or /56s
}

const (
	maxPointsPerSource   = 30            // most points that one source can add to its network's score
	networkThreshold     = 400           // points at which a network is blocked
	networkBlockDuration = 6 * time.Hour // duration of a network's first block
	networkEvalInterval  = 600           // minimum seconds between two checks of a network for a block
)

// A parentNet is a /24, /56 or /48 that contains a source, together with the index of the source's host or subnet
// within it. A prefix length of 0 means that there is no such network.
type parentNet struct {
	prefixKey   uint64
	prefixLen   uint8
	memberIndex uint8
}

// key returns the key of the network in siteProfile.legitimateNetworks.
func (p parentNet) key() recentKey {
	return recentKey{hash: p.hash(), extra: uint16(p.prefixKey >> 16)}
}

func (p parentNet) hash() uint32 {
	h := (p.prefixKey ^ uint64(p.prefixLen)<<56) * 0x9e3779b97f4a7c15
	return uint32(h >> 32)
}

// parentNets returns the networks that contain a source, the widest first.
func (c keyCodec) parentNets(k sourceKey) (nets [2]parentNet) {
	switch {
	case netkey.Is4(k.hi):
		nets[0] = parentNet{prefixKey: k.hi &^ 0xff, prefixLen: 24, memberIndex: uint8(k.hi)}
	case netkey.IsTranslatedKey(k.hi): // has a history of logins, but no score
		nets[0] = parentNet{prefixKey: k.hi &^ 0xff, prefixLen: netkey.TranslatedNetworkBits, memberIndex: uint8(k.hi)}
	case c.ipv6Bits >= 60:
		nets[1] = parentNet{prefixKey: k.hi &^ 0xff, prefixLen: 56, memberIndex: uint8(k.hi)}
		fallthrough
	case c.ipv6Bits >= 56:
		nets[0] = parentNet{prefixKey: k.hi &^ 0xffff, prefixLen: 48, memberIndex: uint8(k.hi >> 8)}
	}
	return nets
}

func (n *networkScore) prefix() netip.Prefix {
	return netip.PrefixFrom(netkey.Addr(n.prefixKey), int(n.prefixLen))
}

// decay reduces the network's points for the time that has passed since their last update.
func (n *networkScore) decay(at, now uint32, decay *decayTable) {
	if n.updatedAt > now+maxClockSkew {
		n.updatedAt = now
	}
	if at <= n.updatedAt {
		return
	}

	n.points = decayPoints(n.points, decay.factor(at-n.updatedAt))
	if n.points < 1 {
		n.points = 0
		n.offenders = sketch.ByteSet{}
	}
	n.updatedAt = at
}

// add adds the points for an offence to a network.
func (t *networkTable) add(parent parentNet, points float32, at, now uint32) *networkScore {
	n, slot := t.find(parent.prefixKey, parent.prefixLen, true)
	n.decay(at, now, &t.rules.penaltyDecay)
	n.points += points
	n.offenders.Add(parent.memberIndex)
	t.dirty.add(slot)
	return n
}

// threshold returns the score at which a network is blocked.
func (t *networkTable) threshold() float64 { return networkThreshold * t.rules.cfg.Threshold / 100 }

// needsEvaluation reports whether a network has enough points and offenders for a block, and was not evaluated
// recently.
func (t *networkTable) needsEvaluation(n *networkScore, now uint32) bool {
	hasEnoughPoints := n.points >= float32(t.threshold())
	hasEnoughOffenders := n.offenders.Len()*maxPointsPerSource >= networkThreshold
	isDue := now >= n.evaluatedAt+networkEvalInterval || n.evaluatedAt > now
	return hasEnoughPoints && hasEnoughOffenders && isDue
}

// networkPoints returns the points that an offence adds to the networks that contain its source. The arguments are the
// source's highest score before the offence and the increase of that score. A failed login under a name that is new to
// the network counts double. It indicates password spraying, whereas a phone that moves between addresses keeps its
// login name.
func networkPoints(before, increase float32, newLoginName bool) float32 {
	points := min(maxPointsPerSource, before+increase) - min(maxPointsPerSource, before)
	if newLoginName {
		return min(maxPointsPerSource, 2*points)
	}
	return points
}

// evaluateIncrease returns the verdict, if any, after an offence that is not a log event has raised a source's score
// above src.scoreBefore. It first passes the new points on to the source's networks.
func (s *Scorer) evaluateIncrease(src offenderState, category rules.Category, t timing) (v Verdict, ok bool) {
	const isNewLoginName = false
	points := networkPoints(src.scoreBefore, src.highestScore()-src.scoreBefore, isNewLoginName)
	ok = s.evaluateNetworks(src, points, noName, t, &v)
	if !ok {
		ok = s.evaluate(src, category, t, &v)
	}
	return v, ok
}

// evaluateNetworks adds points to the networks that contain a source. If one of them must be blocked, it writes the
// verdict to v and returns true. If name is not 0, a network that has already tried that name gets no points.
func (s *Scorer) evaluateNetworks(src offenderState, points float32, name uint64, t timing, v *Verdict) bool {
	if points <= 0 || s.isExempt(s.keys.prefix(src.key), t.systemNow) {
		return false
	}

	for _, parent := range s.keys.parentNets(src.key) {
		hasScore := parent.prefixLen != 0 && parent.prefixLen != netkey.TranslatedNetworkBits
		if !hasScore || s.isRepeatInNetwork(parent, name, t.at) {
			continue
		}

		network := s.networks.add(parent, points, t.at, t.now)
		if !s.networks.needsEvaluation(network, t.now) {
			continue
		}
		network.evaluatedAt = t.now

		mayBeLegitimate := s.site.legitimateNetworks.has(parent.key(), t.at) || s.site.legitimateNetworks.isFull()
		if !mayBeLegitimate && !s.cfg.isTooOld(t) && s.blockNetwork(network, src, t, v) {
			return true
		}
	}
	return false
}

// blockNetwork writes the verdict on a network to v. It returns false instead if the installation is new, or if the
// network is already blocked.
func (s *Scorer) blockNetwork(network *networkScore, src offenderState, t timing, v *Verdict) bool {
	prefix := network.prefix()
	if s.isNewInstall(t.now) {
		if s.cfg.OnNetworkSuppressed != nil {
			s.cfg.OnNetworkSuppressed(prefix)
		}
		return false
	}

	cause := src.history.dominantCause(&s.rules.defs, src.highestCategory(), 0)
	if s.isPrefixBlocked(prefix, cause.Scope(), t.systemNow) {
		return false
	}

	*v = Verdict{
		Prefix:      prefix,
		Source:      s.keys.prefix(src.key),
		Cause:       cause,
		Scope:       cause.Scope(),
		Since:       t.systemNow,
		Until:       s.cfg.blockEnd(t.systemNow, min(networkBlockDuration, s.cfg.BlockDuration), network.priorBlocks),
		PriorBlocks: int(network.priorBlocks),
		Evidence: Evidence{
			Score:     float64(network.points),
			Threshold: s.networks.threshold(),
			Offenders: network.offenders.Len(),
		},
	}
	s.sources.addNetworkEvidence(network, &v.Evidence)
	s.clock.toSystemTime(&v.Evidence)
	return true
}

// isRepeatInNetwork records that a network has tried a name, and reports whether it has done so before. The servers of
// a pool take turns to retry one message. Most networks have a single offender, so names are recorded only once a
// network has as many points as one source can add.
func (s *Scorer) isRepeatInNetwork(network parentNet, name uint64, at uint32) bool {
	if name == 0 {
		return false
	}
	n, _ := s.networks.find(network.prefixKey, network.prefixLen, false)
	if n == nil || n.points < maxPointsPerSource {
		return false
	}
	return s.site.recordReject(name, ^network.hash(), at)
}

// addNetworkEvidence adds to e the offences of the sources in a network that have offended within the last day.
func (t *sourceTable) addNetworkEvidence(n *networkScore, e *Evidence) {
	if t.keys.ipv6Bits > 64 { // finding the sources would need a full table scan
		return
	}

	subnets := []uint64{n.prefixKey}
	if n.prefixLen == 48 {
		subnets = nil
		for part := range uint64(256) {
			if n.offenders.Has(uint8(part)) {
				subnets = append(subnets, n.prefixKey|part<<8)
			}
		}
	}

	loginNames := map[uint32]bool{}
	for _, subnet := range subnets {
		for i := range uint64(256) {
			_, _, hist := t.get(sourceKey{hi: subnet | i})
			if hist == nil || hasAge(hist.lastOffence, periodGapSeconds, n.updatedAt) {
				continue
			}

			e.addCounts(&hist.offenceCounts)

			// A login name counts once, however many of the sources have tried it.
			for _, name := range hist.names.all() {
				if name.counted && loginNames[name.hash] {
					e.LoginNames--
				} else if name.counted {
					loginNames[name.hash] = true
				}
			}
		}
	}
}

// recordBlock increments the block count of a network.
func (t *networkTable) recordBlock(p netip.Prefix) {
	n, slot := t.find(t.keys.sourceKey(p.Addr()).hi, uint8(p.Bits()), false)
	if n != nil && n.priorBlocks < math.MaxUint8 {
		n.priorBlocks++
		t.dirty.add(slot)
	}
}

// reset clears the scores of the networks inside p. A network that is wider than p loses only the most points that one
// source can contribute. The caller passes the result of usedSlots as allSlots.
func (t *networkTable) reset(p netip.Prefix, allSlots []int) {
	slots, narrow := t.overlappingSlots(p)
	if !narrow {
		slots = allSlots
	}

	for _, slot := range slots {
		n := t.scoreAt(slot)
		if !n.prefix().Overlaps(p) {
			continue
		}
		if p.Bits() > int(n.prefixLen) {
			n.points = max(0, n.points-maxPointsPerSource)
		} else {
			*n = networkScore{prefixKey: n.prefixKey, prefixLen: n.prefixLen, updatedAt: n.updatedAt, flags: n.flags}
		}
		t.dirty.add(slot)
	}
}
