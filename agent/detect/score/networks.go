package score

import (
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/netkey"
	"github.com/mxshield/mxshield/agent/lib/sketch"
)

// A networkScore holds the score of a /24, /56 or /48. An attacker may control a whole network, and change its address
// before any source (an IPv4 address or an IPv6 /64) reaches the block threshold. Each offending source therefore
// passes its first 30 points on to its network, which is blocked at 400 points. For example, fourteen addresses of
// 192.0.2.0/24 that try three unknown recipients each get the network blocked, although each has only 30 points.
//
// A network is not blocked if accepted mail or a login has come from it in the last two weeks. Otherwise, an attacker
// could get a hosting provider's other customers blocked by renting just fourteen addresses.
type networkScore struct {
	prefixKey   uint64 // first 64 bits of the prefix, as in sourceKey.hi; 0 marks a free slot
	updatedAt   uint32 // time at which decay was last applied to the points
	evaluatedAt uint32 // when the network was last evaluated for a block
	points      float32
	prefixLen   uint8
	priorBlocks uint8
	flags       uint8          // only flagInStateFile is used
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

// parentNets returns the networks that contain a source, the widest first. An IPv4 source has one, so the second
// element is then zero. An IPv6 source has those of its /48 and /56 that are sufficiently wider than itself.
func (c keyCodec) parentNets(k sourceKey) (nets [2]parentNet) {
	switch {
	case netkey.Is4(k.hi):
		nets[0] = parentNet{prefixKey: k.hi &^ 0xff, prefixLen: 24, memberIndex: uint8(k.hi)}
	case netkey.IsTranslatedKey(k.hi): // a NAT64 network has a history of logins, but no score
		nets[0] = parentNet{prefixKey: k.hi &^ 0xff, prefixLen: netkey.TranslatedNetworkBits, memberIndex: uint8(k.hi)}
	case c.ipv6Bits >= 56:
		nets[0] = parentNet{prefixKey: k.hi &^ 0xffff, prefixLen: 48, memberIndex: uint8(k.hi >> 8)}
		if c.ipv6Bits >= 60 {
			nets[1] = parentNet{prefixKey: k.hi &^ 0xff, prefixLen: 56, memberIndex: uint8(k.hi)}
		}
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
	n, slot := t.find(parent.prefixKey, parent.prefixLen, createIfMissing)
	n.decay(at, now, &t.rules.penaltyDecay)
	n.points += points
	n.offenders.Add(parent.memberIndex)
	t.dirty.add(slot)
	return n
}

// threshold returns the score at which a network is blocked. It scales with the threshold for a source, whose default
// is 100.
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

// scoreNetworksAndEvaluate completes an offence that is not a log event. It passes the source's points above
// src.scoreBefore on to its networks, and returns any verdict on one of them, or else on the source.
func (s *Scorer) scoreNetworksAndEvaluate(src offenderState, c rules.Category, t timing) (v Verdict, ok bool) {
	const isNewLoginName = false
	points := networkPoints(src.scoreBefore, src.highestScore()-src.scoreBefore, isNewLoginName)
	ok = s.scoreNetworks(src, points, noName, t, &v)
	if !ok {
		ok = s.evaluate(src, c, t, &v)
	}
	return v, ok
}

// scoreNetworks adds points to the networks that contain a source. If one of them must be blocked, it writes the
// verdict to v and returns true. A network that has already tried the name of the offence, unless that is noName, gets
// no points.
func (s *Scorer) scoreNetworks(src offenderState, points float32, name uint64, t timing, v *Verdict) bool {
	if points <= 0 || s.isExempt(s.keys.prefix(src.key), t.systemNow) {
		return false
	}

	for _, parent := range s.keys.parentNets(src.key) {
		hasScore := parent.prefixLen != 0 && parent.prefixLen != netkey.TranslatedNetworkBits
		if !hasScore {
			continue
		}
		isRepeat := s.recordNameInNetwork(parent, name, t.at)
		if isRepeat {
			continue
		}

		network := s.networks.add(parent, points, t.at, t.now)
		if !s.networks.needsEvaluation(network, t.now) {
			continue
		}
		if network.evaluatedAt != 0 && hasAge(network.evaluatedAt, scoreRetentionSeconds, t.now) {
			network.priorBlocks = 0
		}
		network.evaluatedAt = t.now

		if s.site.legitimateNetworks.mayHave(parent.key(), t.at) || s.cfg.isTooOld(t) {
			continue
		}
		if s.proposeNetworkBlock(network, src, t, v) {
			return true
		}
	}
	return false
}

// proposeNetworkBlock writes the verdict on a network to v. It returns false instead if the installation is new, or if
// the network is already blocked.
func (s *Scorer) proposeNetworkBlock(network *networkScore, src offenderState, t timing, v *Verdict) bool {
	prefix := network.prefix()
	if s.isNewInstall(t.now) {
		if s.cfg.OnNetworkSuppressed != nil {
			s.cfg.OnNetworkSuppressed(prefix)
		}
		return false
	}

	// Only offences on this node count for a network, so listings, complaints and peers do not select the cause.
	const dnsblPoints = 0
	cause := src.history.dominantCause(&s.rules.defs, highestOf(src.scores[:]), dnsblPoints)
	if s.isPrefixBlocked(prefix, cause.Scope(), t.systemNow) {
		return false
	}

	*v = Verdict{
		Prefix:      prefix,
		Source:      s.keys.prefix(src.key),
		Cause:       cause,
		Scope:       cause.Scope(),
		Since:       t.systemNow,
		Until:       s.cfg.blockEnd(t.systemNow, min(networkBlockDuration, s.cfg.Duration), network.priorBlocks),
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

// recordNameInNetwork records that a network has tried a name, and reports whether it has done so before. A name counts
// once for a network, because the servers of a pool take turns to retry one message. Most networks have a single
// offender, so names are recorded only once a network has as many points as one source can add.
func (s *Scorer) recordNameInNetwork(network parentNet, name uint64, at uint32) (isRepeat bool) {
	if name == noName {
		return false
	}
	n, _ := s.networks.find(network.prefixKey, network.prefixLen, onlyIfPresent)
	if n == nil || n.points < maxPointsPerSource {
		return false
	}
	// The inverted hash keeps these names apart from the network's failed login names, which are in the same set.
	return s.site.recordReject(name, ^network.hash(), at)
}

// addNetworkEvidence adds to e the offences of the sources in a network that have offended within the last day.
func (t *sourceTable) addNetworkEvidence(n *networkScore, e *Evidence) {
	if t.keys.ipv6Bits > 64 { // finding the sources would need a full table scan
		return
	}

	// A /24 or a /56 has 256 sources. A /48 has that many /56s, of which only those with offenders are searched.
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

			// addCounts has added all login names of the source. Subtract those that another source has tried too.
			for _, name := range hist.names.all() {
				if !name.counted {
					continue
				}
				if loginNames[name.hash] {
					e.LoginNames--
				}
				loginNames[name.hash] = true
			}
		}
	}
}

// recordBlock increments the block count of a network.
func (t *networkTable) recordBlock(p netip.Prefix) {
	n, slot := t.find(t.keys.sourceKey(p.Addr()).hi, uint8(p.Bits()), onlyIfPresent)
	if n != nil && n.priorBlocks < math.MaxUint8 {
		n.priorBlocks++
		t.dirty.add(slot)
	}
}

// reset clears the scores of the networks inside p. A network that is wider than p loses only the most points that one
// source can contribute. allSlots is the result of usedSlots, which a caller with many prefixes computes once. It is
// needed only if p can contain several networks.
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
