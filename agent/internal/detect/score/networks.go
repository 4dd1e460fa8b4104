package score

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
)

// A network is a /24, a /56 or a /48. An attacker may have all of it, so it has a balance too, to which each of its sources adds a little.
// It is blocked if the balance is high and neither mail nor a login has come from it for two weeks: an attacker who rents fourteen
// addresses of a hoster must not shut out the hoster's other customers.
type network struct {
	net     uint64 // hi of the key, masked; 0: free
	at      uint32 // the time that points are for
	checked uint32 // when it was last found that it may not be blocked
	points  float32
	bits    uint8
	repeat  uint8
	flags   uint8
	parts   sketch.Bytes // which of its 256 hosts, /64s or /56s offended
}

const (
	perSource    = 30            // only so many points of one source count for its network
	networkFull  = 400           // points at which the network is blocked
	networkFor   = 6 * time.Hour // how long the first block lasts
	networkPause = 600           // seconds until one that may not be blocked is looked at again
	networkWays  = 4             // places in a set
)

// networks is a cache of sets with four places. The worst networks stay.
type networks struct {
	keys    keys
	rules   *rulebook
	sets    [][networkWays]network
	changed changedSet
	gone    [][]byte // keys of stored ones that lost their place
}

func (t *networks) init(k keys, rules *rulebook, sources int) {
	t.keys, t.rules = k, rules
	t.sets = make([][networkWays]network, min(1024, max(16, sources/256)))
	t.changed = newChangedSet(len(t.sets) * networkWays)
}

// A level is a network in which a source lies, and the source's part of it. Without a network bits is 0.
type level struct {
	net  uint64
	bits uint8
	part uint8
}

// hash stands for the network in site.goodNetworks.
func (l level) hash() uint32 {
	h := (l.net ^ uint64(l.bits)<<56) * 0x9e3779b97f4a7c15
	return uint32(h >> 32)
}

// levels returns the networks of a source, the widest first.
func (x keys) levels(k key) (l [2]level) {
	switch {
	case k.hi>>32 == v4mark>>32:
		l[0] = level{k.hi &^ 0xff, 24, uint8(k.hi)}
	case x.bits6 >= 60:
		l[1] = level{k.hi &^ 0xff, 56, uint8(k.hi)}
		fallthrough
	case x.bits6 >= 56:
		l[0] = level{k.hi &^ 0xffff, 48, uint8(k.hi >> 8)}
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

// find finds a network and its place. With add it makes one that is not there, in the place of the least of its set.
func (t *networks) find(net uint64, width uint8, add bool) (n *network, place int) {
	i := bucket(t.keys.hash(key{net, uint64(width)}), len(t.sets))
	set := &t.sets[i]
	least := 0
	for j := range set {
		x := &set[j]
		if x.net == net && x.bits == width {
			return x, i*networkWays + j
		}
		if x.weight() < set[least].weight() {
			least = j
		}
	}
	if !add {
		return nil, 0
	}
	n = &set[least]
	if n.flags&flagStored != 0 {
		t.gone = append(t.gone, n.key())
	}
	*n = network{net: net, bits: width}
	return n, i*networkWays + least
}

// weight says which networks stay: those that offended last, where each point counts as an hour and each block as a day.
func (n *network) weight() uint64 {
	if n.net == 0 {
		return 0
	}
	return uint64(n.at) + 3600*uint64(min(n.points, networkFull)) + 86400*uint64(n.repeat)
}

// forward lets the points of a network fade until a time.
func (n *network) forward(at, now uint32, fades *halfLife) {
	if n.at > now+clockSlack {
		n.at = now
	}
	if at <= n.at {
		return
	}
	if n.points = fade(n.points, fades.left(at-n.at)); n.points < 1 {
		n.points, n.parts = 0, sketch.Bytes{}
	}
	n.at = at
}

// add adds points for an offence to a network.
func (t *networks) add(lv level, points float32, at, now uint32) *network {
	n, place := t.find(lv.net, lv.bits, true)
	n.forward(at, now, &t.rules.badFades)
	n.points += points
	n.parts.Add(lv.part)
	t.changed.add(place)
	return n
}

// full is how many points block a network.
func (t *networks) full() float64 { return networkFull * t.rules.cfg.Threshold / 100 }

// due says whether a network is to be judged now.
func (t *networks) due(n *network, now uint32) bool {
	return n.points >= float32(t.full()) && n.parts.Len()*perSource >= networkFull && (now >= n.checked+networkPause || n.checked > now)
}

// networkPoints returns what an offence adds to the source's networks, given the source's highest balance and its
// increase. A login name that is new to the network counts double: that is password spraying, whereas a phone that changes its
// address keeps its name.
func networkPoints(before, increase float32, newLoginName bool) float32 {
	points := min(perSource, before+increase) - min(perSource, before)
	if newLoginName {
		return min(perSource, 2*points)
	}
	return points
}

// judgeNetworks adds points to the networks that contain a source, and returns a verdict on one of them if that is due.
func (s *Scorer) judgeNetworks(k key, r *record, l *ledger, more float32, at, nowSec uint32, now time.Time, v *Verdict) bool {
	if more <= 0 {
		return false
	}
	for _, lv := range s.keys.levels(k) {
		if lv.bits == 0 {
			continue
		}
		n := s.networks.add(lv, more, at, nowSec)
		if !s.networks.due(n, nowSec) {
			continue
		}
		n.checked = nowSec
		if s.site.goodNetworks.has(lv.hash()) || s.cfg.tooOld(at, nowSec) {
			continue
		}
		if s.young(nowSec) {
			if s.cfg.HeldBack != nil {
				s.cfg.HeldBack(n.prefix())
			}
			continue
		}
		cause, p := l.cause(&s.rules.rows, r.worstCharge(), 0), n.prefix()
		if s.cfg.Blocked != nil && s.cfg.Blocked(p, cause.Scope(), now) {
			continue
		}
		*v = Verdict{
			Prefix: p, Source: s.keys.prefix(k), Cause: cause, Scope: cause.Scope(), Since: now, Repeat: int(n.repeat),
			Until:    when(nowSec + s.cfg.term(min(networkFor, s.cfg.For), n.repeat)),
			Evidence: Evidence{Score: float64(n.points), Threshold: s.networks.full(), Parts: n.parts.Len()},
		}
		s.sources.sumUp(n, &v.Evidence)
		return true
	}
	return false
}

// sumUp adds what the sources of a network did.
func (t *table) sumUp(n *network, e *Evidence) {
	switch {
	case t.keys.bits6 > 64: // it would take a walk over the table
	case n.bits == 48:
		for part := range uint64(256) {
			if n.parts.Has(uint8(part)) {
				t.sumUpParts(n.net|part<<8, e)
			}
		}
	default:
		t.sumUpParts(n.net, e)
	}
}

// sumUpParts adds what the 256 sources of a /24 or /56 did.
func (t *table) sumUpParts(net uint64, e *Evidence) {
	for i := range uint64(256) {
		if _, _, l := t.get(key{hi: net | i}); l != nil {
			e.add(l)
		}
	}
}

func (e *Evidence) add(l *ledger) {
	if first := when(l.first); e.First.IsZero() || first.Before(e.First) {
		e.First = first
	}
	if last := when(l.last); last.After(e.Last) {
		e.Last = last
	}
	for k, i := range countSlot {
		if i > 0 {
			e.Counts[k] += uint32(l.counts[i-1])
		}
	}
	e.Names += int(l.times[wrongLogin])
}

// entered notes that a network was blocked.
func (t *networks) entered(p netip.Prefix) {
	n, place := t.find(t.keys.of(p.Addr()).hi, uint8(p.Bits()), false)
	if n != nil && n.repeat < math.MaxUint8 {
		n.repeat++
		t.changed.add(place)
	}
}

// taken are the places of all networks that are known.
func (t *networks) taken() (places []int) {
	for i := range t.sets {
		for j := range t.sets[i] {
			if t.sets[i][j].net != 0 {
				places = append(places, i*networkWays+j)
			}
		}
	}
	return places
}

// around returns the places of the networks that overlap p, if p is too narrow to have several inside. A list may have 200,000 such prefixes.
func (t *networks) around(p netip.Prefix) (places []int, narrow bool) {
	if p.Addr().Is4() && p.Bits() < 24 || p.Addr().Is6() && p.Bits() < 56 {
		return nil, false
	}
	for _, lv := range t.keys.levels(t.keys.of(p.Addr())) {
		if n, at := t.find(lv.net, lv.bits, false); lv.bits > 0 && n != nil {
			places = append(places, at)
		}
	}
	return places, true
}

// reset forgets networks inside p, and what p added to those around it. all are the places of all networks.
func (t *networks) reset(p netip.Prefix, all []int) {
	places, narrow := t.around(p)
	if !narrow {
		places = all
	}
	for _, at := range places {
		n := &t.sets[at/networkWays][at%networkWays]
		if !n.prefix().Overlaps(p) {
			continue
		}
		if p.Bits() > int(n.bits) {
			n.points = max(0, n.points-perSource)
		} else {
			*n = network{net: n.net, bits: n.bits, at: n.at, flags: n.flags}
		}
		t.changed.add(at)
	}
}

// A stored network: version (1), repeat (1), at, checked (4 each), points (float32), parts (32), little endian. Its key is 0xff, 'n', the
// prefix length (1) and the first 64 bits of the network (IPv4: as in key).
const (
	networkName    = 'n'
	networkVersion = 1
	networkStored  = 2 + 3*4 + 32
)

func (n *network) key() []byte {
	return binary.BigEndian.AppendUint64([]byte{special, networkName, n.bits}, n.net)
}

func (t *networks) save(fn, old func(key, val []byte)) {
	for _, k := range t.gone {
		if n, _ := t.find(binary.BigEndian.Uint64(k[3:]), k[2], false); n == nil {
			fn(k, nil)
			old(append([]byte{special, oldNetworkName}, k[2:]...), nil)
		}
	}
	t.gone = nil
	t.changed.take(func(place int) {
		n := &t.sets[place/networkWays][place%networkWays]
		n.flags |= flagStored
		le := binary.LittleEndian
		b := append(make([]byte, 0, networkStored), networkVersion, n.repeat)
		b = le.AppendUint32(le.AppendUint32(b, n.at), n.checked)
		b = le.AppendUint32(b, math.Float32bits(n.points))
		for _, v := range n.parts {
			b = le.AppendUint64(b, v)
		}
		fn(n.key(), b)
	})
}

func (t *networks) load(k, b []byte) error {
	if len(k) != 9 || len(b) != networkStored || b[0] != networkVersion {
		return fmt.Errorf("%w: a network", errRecord)
	}
	le := binary.LittleEndian
	n := network{
		net: binary.BigEndian.Uint64(k[1:]), bits: k[0], repeat: b[1], flags: flagStored,
		at: le.Uint32(b[2:]), checked: le.Uint32(b[6:]), points: math.Float32frombits(le.Uint32(b[10:])),
	}
	is4 := n.net>>32 == v4mark>>32
	if n.net == 0 || is4 != (n.bits == 24) || !is4 && n.bits != 48 && n.bits != 56 || !(n.points >= 0 && n.points <= 1e6) {
		return fmt.Errorf("%w: a network that cannot be", errRecord)
	}
	if p := n.prefix(); p != p.Masked() || is4 && n.net&0xff != 0 || !is4 && n.net<<n.bits != 0 {
		return fmt.Errorf("%w: a network that cannot be", errRecord)
	}
	for i := range n.parts {
		n.parts[i] = le.Uint64(b[14+8*i:])
	}
	to, place := t.find(n.net, n.bits, true)
	*to = n
	t.changed.remove(place)
	return nil
}
