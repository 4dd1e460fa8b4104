package score

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A network holds the score of a /24, /56 or /48. An attacker may control a whole network, so each source in it
// contributes a few points. The network is blocked if its score is high and it has produced neither accepted mail nor a
// login for two weeks. That condition keeps an attacker that rents fourteen addresses from a hosting provider from
// getting the provider's other customers blocked.
type network struct {
	net         uint64 // masked key.hi of the network; 0 marks a free slot
	updatedAt   uint32 // time up to which points has been decayed
	evaluatedAt uint32 // when the network was last evaluated for a block
	points      float32
	bits        uint8
	priorBlocks uint8
	flags       uint8
	offenders   sketch.Bytes // bitmap of the offending hosts, /64s or /56s
}

const (
	maxPointsPerSource   = 30            // cap on what one source adds to its network
	networkThreshold     = 400           // points at which a network is blocked
	networkBlockDuration = 6 * time.Hour // duration of a network's first block
	networkEvalInterval  = 600           // seconds between evaluations of one network
	networkWays          = 4             // slots per cache set
)

// networkTable is a four-way set-associative cache of network scores. It evicts the least offending networks first.
type networkTable struct {
	keys    keyCodec
	rules   *ruleSet
	sets    [][networkWays]network
	dirty   dirtySet
	evicted [][]byte // state file keys of evicted networks, to be deleted
}

func (t *networkTable) init(k keyCodec, rules *ruleSet, sources int) {
	t.keys, t.rules = k, rules
	t.sets = make([][networkWays]network, min(1024, max(16, sources/256)))
	t.dirty = newDirtySet(len(t.sets) * networkWays)
}

// A parentNet is a network that contains a source, together with the source's index in it. bits is 0 if there is no
// such network.
type parentNet struct {
	net   uint64
	bits  uint8
	index uint8
}

// hash returns the key of the network in siteProfile.legitimate.
func (l parentNet) hash() uint32 {
	h := (l.net ^ uint64(l.bits)<<56) * 0x9e3779b97f4a7c15
	return uint32(h >> 32)
}

// parentNets returns the networks that contain a source, the widest first.
func (c keyCodec) parentNets(k key) (l [2]parentNet) {
	switch {
	case k.hi>>32 == ipv4Tag>>32:
		l[0] = parentNet{k.hi &^ 0xff, 24, uint8(k.hi)}
	case c.ipv6Bits >= 60:
		l[1] = parentNet{k.hi &^ 0xff, 56, uint8(k.hi)}
		fallthrough
	case c.ipv6Bits >= 56:
		l[0] = parentNet{k.hi &^ 0xffff, 48, uint8(k.hi >> 8)}
	}
	return l
}

func (n *network) prefix() netip.Prefix {
	if n.bits == 24 {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte{byte(n.net >> 24), byte(n.net >> 16), byte(n.net >> 8)}), 24)
	}
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], n.net)
	return netip.PrefixFrom(netip.AddrFrom16(b), int(n.bits))
}

// find returns a network and its slot. If the network is missing and add is true, find creates it by evicting the
// network with the lowest priority in its set.
func (t *networkTable) find(net uint64, width uint8, add bool) (n *network, slot int) {
	i := bucket(t.keys.hash(key{net, uint64(width)}), len(t.sets))
	set := &t.sets[i]
	victim := 0
	for j := range set {
		x := &set[j]
		if x.net == net && x.bits == width {
			return x, i*networkWays + j
		}
		if x.priority() < set[victim].priority() {
			victim = j
		}
	}
	if !add {
		return nil, 0
	}
	n = &set[victim]
	if n.flags&flagStored != 0 {
		t.evicted = append(t.evicted, n.storeKey())
	}
	*n = network{net: net, bits: width}
	return n, i*networkWays + victim
}

// priority ranks a network for eviction; higher values are kept longer. It is the time of the last offence, plus an
// hour for each point and a day for each earlier block.
func (n *network) priority() uint64 {
	if n.net == 0 {
		return 0
	}
	return uint64(n.updatedAt) + 3600*uint64(min(n.points, networkThreshold)) + 86400*uint64(n.priorBlocks)
}

// decay applies the decay of the network's points up to the time at.
func (n *network) decay(at, now uint32, decay *halfLife) {
	if n.updatedAt > now+maxClockSkew {
		n.updatedAt = now
	}
	if at <= n.updatedAt {
		return
	}
	if n.points = decayPoints(n.points, decay.factor(at-n.updatedAt)); n.points < 1 {
		n.points, n.offenders = 0, sketch.Bytes{}
	}
	n.updatedAt = at
}

// add adds the points for an offence to a network.
func (t *networkTable) add(lv parentNet, points float32, at, now uint32) *network {
	n, slot := t.find(lv.net, lv.bits, true)
	n.decay(at, now, &t.rules.penaltyDecay)
	n.points += points
	n.offenders.Add(lv.index)
	t.dirty.add(slot)
	return n
}

// threshold returns the score at which a network is blocked.
func (t *networkTable) threshold() float64 { return networkThreshold * t.rules.cfg.Threshold / 100 }

// needsEvaluation reports whether a network has enough points and offenders for a block, and was not evaluated
// recently.
func (t *networkTable) needsEvaluation(n *network, now uint32) bool {
	return n.points >= float32(t.threshold()) && n.offenders.Len()*maxPointsPerSource >= networkThreshold && (now >= n.evaluatedAt+networkEvalInterval || n.evaluatedAt > now)
}

// networkPoints returns the points that an offence adds to the source's networks, given the source's highest score and
// its increase. A login name that is new to the network counts double, because it indicates password spraying: a phone
// that changes its address keeps its login name.
func networkPoints(before, increase float32, newLoginName bool) float32 {
	points := min(maxPointsPerSource, before+increase) - min(maxPointsPerSource, before)
	if newLoginName {
		return min(maxPointsPerSource, 2*points)
	}
	return points
}

// evaluateNetworks adds points to the networks that contain a source. If one of them must be blocked, it writes the
// verdict to v and returns true.
func (s *Scorer) evaluateNetworks(k key, r *record, hist *offenceHistory, more float32, at, nowSec uint32, now time.Time, v *Verdict) bool {
	if more <= 0 {
		return false
	}
	for _, lv := range s.keys.parentNets(k) {
		if lv.bits == 0 {
			continue
		}
		n := s.networks.add(lv, more, at, nowSec)
		if !s.networks.needsEvaluation(n, nowSec) {
			continue
		}
		n.evaluatedAt = nowSec
		if s.site.legitimate.has(lv.hash()) || s.cfg.isTooOld(at, nowSec) {
			continue
		}
		if s.isNewInstall(nowSec) {
			if s.cfg.OnNetworkSuppressed != nil {
				s.cfg.OnNetworkSuppressed(n.prefix())
			}
			continue
		}
		cause, p := hist.dominantCause(&s.rules.defs, r.highestCategory(), 0), n.prefix()
		if s.cfg.Blocked != nil && s.cfg.Blocked(p, cause.Scope(), now) {
			continue
		}
		*v = Verdict{
			Prefix: p, Source: s.keys.prefix(k), Cause: cause, Scope: cause.Scope(), Since: now, PriorBlocks: int(n.priorBlocks),
			Until:    timeFromUnix(nowSec + s.cfg.blockSeconds(min(networkBlockDuration, s.cfg.BlockDuration), n.priorBlocks)),
			Evidence: Evidence{Score: float64(n.points), Threshold: s.networks.threshold(), Offenders: n.offenders.Len()},
		}
		s.sources.addNetworkEvidence(n, &v.Evidence)
		return true
	}
	return false
}

// addNetworkEvidence adds the offences of all sources in a network to e.
func (t *sourceTable) addNetworkEvidence(n *network, e *Evidence) {
	switch {
	case t.keys.ipv6Bits > 64: // skipped, because it would require a scan of the whole table
	case n.bits == 48:
		for part := range uint64(256) {
			if n.offenders.Has(uint8(part)) {
				t.addSubnetEvidence(n.net|part<<8, e)
			}
		}
	default:
		t.addSubnetEvidence(n.net, e)
	}
}

// addSubnetEvidence adds the offences of the 256 sources in a /24 or /56 to e.
func (t *sourceTable) addSubnetEvidence(net uint64, e *Evidence) {
	for i := range uint64(256) {
		if _, _, hist := t.get(key{hi: net | i}); hist != nil {
			e.addHistory(hist)
		}
	}
}

func (e *Evidence) addHistory(hist *offenceHistory) {
	if first := timeFromUnix(hist.firstOffence); e.First.IsZero() || first.Before(e.First) {
		e.First = first
	}
	if last := timeFromUnix(hist.lastOffence); last.After(e.Last) {
		e.Last = last
	}
	for k, i := range countIndex {
		if i > 0 {
			e.Counts[k] += uint32(hist.counts[i-1])
		}
	}
	e.LoginNames += int(hist.ruleCounts[ruleFailedLogin])
}

// recordBlock increments the block count of a network.
func (t *networkTable) recordBlock(p netip.Prefix) {
	n, slot := t.find(t.keys.sourceKey(p.Addr()).hi, uint8(p.Bits()), false)
	if n != nil && n.priorBlocks < math.MaxUint8 {
		n.priorBlocks++
		t.dirty.add(slot)
	}
}

// usedSlots returns the slots of all networks in the table.
func (t *networkTable) usedSlots() (slots []int) {
	for i := range t.sets {
		for j := range t.sets[i] {
			if t.sets[i][j].net != 0 {
				slots = append(slots, i*networkWays+j)
			}
		}
	}
	return slots
}

// overlapping returns the slots of the networks that overlap p, without scanning the table. This matters because a list
// may hold 200,000 prefixes. narrow is false, and there is no result, if p is wide enough to contain several networks.
func (t *networkTable) overlapping(p netip.Prefix) (slots []int, narrow bool) {
	if p.Addr().Is4() && p.Bits() < 24 || p.Addr().Is6() && p.Bits() < 56 {
		return nil, false
	}
	for _, lv := range t.keys.parentNets(t.keys.sourceKey(p.Addr())) {
		if n, at := t.find(lv.net, lv.bits, false); lv.bits > 0 && n != nil {
			slots = append(slots, at)
		}
	}
	return slots, true
}

// reset clears the networks inside p, and removes p's contribution from the networks that contain it. all must hold the
// result of usedSlots.
func (t *networkTable) reset(p netip.Prefix, all []int) {
	slots, narrow := t.overlapping(p)
	if !narrow {
		slots = all
	}
	for _, at := range slots {
		n := &t.sets[at/networkWays][at%networkWays]
		if !n.prefix().Overlaps(p) {
			continue
		}
		if p.Bits() > int(n.bits) {
			n.points = max(0, n.points-maxPointsPerSource)
		} else {
			*n = network{net: n.net, bits: n.bits, updatedAt: n.updatedAt, flags: n.flags}
		}
		t.dirty.add(at)
	}
}

// A stored network is little endian (sizes in bytes): version (1), priorBlocks (1), updatedAt, evaluatedAt (4 each),
// points (float32), offenders (32). Its key is 0xff, 'n', the prefix length (1) and the first 64 bits of the network,
// with IPv4 tagged as in type key.
const (
	networkKeyTag     = 'n'
	networkVersion    = 1
	storedNetworkSize = 2 + 3*4 + 32
)

func (n *network) storeKey() []byte {
	return binary.BigEndian.AppendUint64([]byte{auxKeyPrefix, networkKeyTag, n.bits}, n.net)
}

func (t *networkTable) save(fn, legacy func(key, val []byte)) {
	for _, k := range t.evicted {
		if n, _ := t.find(binary.BigEndian.Uint64(k[3:]), k[2], false); n == nil {
			fn(k, nil)
			legacy(append([]byte{auxKeyPrefix, legacyNetworkKeyTag}, k[2:]...), nil)
		}
	}
	t.evicted = nil
	t.dirty.drain(func(slot int) {
		n := &t.sets[slot/networkWays][slot%networkWays]
		n.flags |= flagStored
		le := binary.LittleEndian
		b := append(make([]byte, 0, storedNetworkSize), networkVersion, n.priorBlocks)
		b = le.AppendUint32(le.AppendUint32(b, n.updatedAt), n.evaluatedAt)
		b = le.AppendUint32(b, math.Float32bits(n.points))
		for _, v := range n.offenders {
			b = le.AppendUint64(b, v)
		}
		fn(n.storeKey(), b)
	})
}

func (t *networkTable) load(k, b []byte) error {
	if len(k) != 9 || len(b) != storedNetworkSize || b[0] != networkVersion {
		return fmt.Errorf("%w: a network", errInvalidRecord)
	}
	le := binary.LittleEndian
	n := network{
		net: binary.BigEndian.Uint64(k[1:]), bits: k[0], priorBlocks: b[1], flags: flagStored,
		updatedAt: le.Uint32(b[2:]), evaluatedAt: le.Uint32(b[6:]), points: math.Float32frombits(le.Uint32(b[10:])),
	}
	is4 := n.net>>32 == ipv4Tag>>32
	if n.net == 0 || is4 != (n.bits == 24) || !is4 && n.bits != 48 && n.bits != 56 || !(n.points >= 0 && n.points <= 1e6) {
		return fmt.Errorf("%w: a network that cannot be", errInvalidRecord)
	}
	if p := n.prefix(); p != p.Masked() || is4 && n.net&0xff != 0 || !is4 && n.net<<n.bits != 0 {
		return fmt.Errorf("%w: a network that cannot be", errInvalidRecord)
	}
	for i := range n.offenders {
		n.offenders[i] = le.Uint64(b[14+8*i:])
	}
	to, slot := t.find(n.net, n.bits, true)
	*to = n
	t.dirty.remove(slot)
	return nil
}
