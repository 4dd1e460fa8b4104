package score

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A source is a shared address if many users log in from it, or if it delivers mail from many sender domains to many
// recipients over several hours.
const (
	minSharedUsers     = 5
	minRelaySenders    = 12 // distinct sender domains
	minRelayRecipients = 12
	minRelayHours      = 3
	relayRejectLimit   = 200  // rejected recipients since the last delivery that end the exemption
	relayIdleSeconds   = 3600 // seconds without a delivery that must also pass; a real relay would have had one

	sharedPeriodHours = 64 // length of one counting period, in hours
	sharedAddrSets    = 512
	sharedAddrWays    = 4 // slots per cache set
)

// A sharedAddr holds the evidence that many users or senders share one source, such as a NAT gateway, a load balancer
// or a forwarder. It covers the current 64-hour period and the previous one, and occupies 80 bytes.
type sharedAddr struct {
	key          key
	period       uint32 // index of the current period since the Unix epoch
	flags        uint16 // only flagStored is used
	priority     uint16 // eviction priority; see updatePriority
	rejectCount  uint16 // recipients rejected since the last delivery; not persisted
	lastDelivery uint32 // time of the last delivery; not persisted
	distinct     [numDistinctSets][2]sketch.Hashes64
}

// These constants index the sets of distinct values in sharedAddr.distinct.
const (
	distinctUsers      = iota // users who logged in
	distinctSenders           // sender domains of accepted mail
	distinctRecipients        // recipients of accepted mail
	distinctHours             // hours in which mail was accepted
	numDistinctSets
)

// sharedAddrTable is a four-way set-associative cache of sharedAddr entries. It evicts the entry with the lowest
// priority, so that short-lived sources do not displace shared addresses.
type sharedAddrTable struct {
	keys    keyCodec
	sets    [][sharedAddrWays]sharedAddr // allocated on first use
	dirty   dirtySet
	evicted []key // evicted entries to delete from the state file
}

func (t *sharedAddrTable) init() {
	if t.sets == nil {
		t.sets, t.dirty = make([][sharedAddrWays]sharedAddr, sharedAddrSets), newDirtySet(sharedAddrSets*sharedAddrWays)
	}
}

// count returns a lower bound on the number of distinct values in one set, over both periods.
func (a *sharedAddr) count(part int) int { return (a.distinct[part][0] | a.distinct[part][1]).Len() }

// updatePriority sets priority to how close the source is to being a shared address, in percent. This lets an office
// keep its slot among thousands of mail servers that have one sender domain each.
func (a *sharedAddr) updatePriority() {
	mail := min(100*a.count(distinctSenders)/minRelaySenders, 100*a.count(distinctRecipients)/minRelayRecipients, 100*a.count(distinctHours)/minRelayHours)
	a.priority = uint16(max(100*a.count(distinctUsers)/minSharedUsers, mail))
}

// priorityIn returns the eviction priority in the given period, which is 0 if the entry has expired.
func (a *sharedAddr) priorityIn(period uint32) uint16 {
	if a.period+1 < period {
		return 0
	}
	return a.priority
}

// hasManyUsers reports whether many different users log in from the source.
func (a *sharedAddr) hasManyUsers() bool { return a.count(distinctUsers) >= minSharedUsers }

// isRelay reports whether the source regularly delivers mail from many sender domains to many recipients.
func (a *sharedAddr) isRelay() bool {
	return a.count(distinctSenders) >= minRelaySenders && a.count(distinctRecipients) >= minRelayRecipients && a.count(distinctHours) >= minRelayHours
}

// isOnlyGuessing reports whether a source that looked like a relay now only tries unknown recipients. In that case it
// was a single sender that used many domains.
func (a *sharedAddr) isOnlyGuessing(at uint32) bool {
	return a.rejectCount >= relayRejectLimit && at >= a.lastDelivery+relayIdleSeconds
}

// rotate starts a new period if one is due. It returns the index of the period that the event belongs to: 0 for the
// current and 1 for the previous one. ok is false if the event is older than both.
func (a *sharedAddr) rotate(period uint32) (which int, ok bool) {
	switch {
	case period == a.period:
	case period == a.period+1:
		for i := range a.distinct {
			a.distinct[i][1], a.distinct[i][0] = a.distinct[i][0], 0
		}
		a.period = period
	case period > a.period:
		a.distinct = [numDistinctSets][2]sketch.Hashes64{}
		a.period = period
	default:
		return 1, period+1 == a.period
	}
	return 0, true
}

// get returns the entry for a source, or nil if there is none.
func (t *sharedAddrTable) get(k key) *sharedAddr {
	c, _ := t.find(k, t.keys.hash(k))
	return c
}

// find is like get, but takes the hash of the key and also returns the slot.
func (t *sharedAddrTable) find(k key, h uint64) (c *sharedAddr, slot int) {
	if t.sets == nil {
		return nil, 0
	}
	n := bucket(h, sharedAddrSets)
	for i := range t.sets[n] {
		if c := &t.sets[n][i]; c.key == k {
			return c, n*sharedAddrWays + i
		}
	}
	return nil, 0
}

// add creates an entry for a source, evicting the entry with the lowest priority in its set.
func (t *sharedAddrTable) add(k key, h uint64, at, now uint32) (c *sharedAddr, slot int) {
	t.init()
	n, period := bucket(h, sharedAddrSets), now/3600/sharedPeriodHours
	set := &t.sets[n]
	victim := 0
	for i := range set {
		if x, y := set[i].priorityIn(period), set[victim].priorityIn(period); x < y || x == y && set[i].period < set[victim].period {
			victim = i
		}
	}
	if set[victim].flags&flagStored != 0 {
		t.evicted = append(t.evicted, set[victim].key)
	}
	set[victim] = sharedAddr{key: k, period: at / 3600 / sharedPeriodHours}
	return &set[victim], n*sharedAddrWays + victim
}

// observe records the user, sender domain or recipient of an event.
func (t *sharedAddrTable) observe(k key, h uint64, e *maillog.Event, at, now uint32) {
	c, slot := t.find(k, h)
	if c == nil {
		if e.Kind == maillog.Recipient {
			return
		}
		c, slot = t.add(k, h, at, now)
	}
	if now := (now + maxClockSkew) / 3600 / sharedPeriodHours; c.period > now { // the wall clock was wrong
		c.period = now
	}
	which, ok := c.rotate(at / 3600 / sharedPeriodHours)
	if !ok {
		return
	}
	before := c.distinct
	addValue := func(part int, value uint64) {
		if value != 0 {
			c.distinct[part][which].Add(value)
		}
	}
	switch e.Kind {
	case maillog.AuthSuccess:
		addValue(distinctUsers, e.User)
	case maillog.Delivered:
		addValue(distinctSenders, e.User)
		c.distinct[distinctHours][which] |= 1 << (at / 3600 % sharedPeriodHours) // exact, because each hour of the period has its own bit
	case maillog.Recipient:
		c.rejectCount, c.lastDelivery = 0, max(c.lastDelivery, at)
		// All members of a mailing list count as one recipient, as do all aliases of a mailbox.
		if got := c.distinct[distinctRecipients][which]; !got.Has(e.User) && !got.Has(e.OrigRecipient) {
			addValue(distinctRecipients, e.OrigRecipient)
			addValue(distinctRecipients, e.User)
		}
	}
	if c.distinct != before {
		c.updatePriority()
		t.dirty.add(slot)
	}
}

// addRejects records that n recipients from a source were rejected.
func (t *sharedAddrTable) addRejects(k key, h uint64, n int, at uint32) {
	if c, _ := t.find(k, h); c != nil {
		if c.lastDelivery == 0 { // no delivery has been seen since the agent started
			c.lastDelivery = at
		}
		c.rejectCount = uint16(min(math.MaxUint16, int(c.rejectCount)+n))
	}
}

// all returns an iterator over all entries.
func (t *sharedAddrTable) all() iter.Seq[*sharedAddr] {
	return func(yield func(*sharedAddr) bool) {
		for i := range t.sets {
			for j := range t.sets[i] {
				if c := &t.sets[i][j]; c.key != (key{}) && !yield(c) {
					return
				}
			}
		}
	}
}

// exemptionReason returns why a source is exempt from a block as a shared address, or "" if it is not. A block of only
// the MX port does not affect users who just log in. If mayForge is true, the sender domains of the source are
// disregarded.
func (t *sharedAddrTable) exemptionReason(k key, scope block.Scope, at uint32, mayForge bool) string {
	switch c := t.get(k); {
	case c == nil:
	case c.isRelay() && !mayForge && !c.isOnlyGuessing(at):
		return fmt.Sprintf("mail of %d or more sender domains came from it to %d or more recipients, in %d different hours of the last days (a load balancer, NAT, forwarder or filtering service?); if the logged address is not the client's, no block can work: turn on the PROXY protocol or shield the host in front",
			minRelaySenders, minRelayRecipients, c.count(distinctHours))
	case scope == block.ScopeAll && c.hasManyUsers():
		return fmt.Sprintf("%d or more people logged in from it in the last days (a NAT, webmail or load balancer?): the submission ports stay open to it", minSharedUsers)
	}
	return ""
}

// A stored sharedAddr is little endian (sizes in bytes): version (1), period (4), and for each set of distinct values
// the current and the previous period (8 each). Its key is 0xff, 'c', the configured IPv6 prefix length (1) and the key
// of the source (16, big endian).
const (
	sharedAddrKeyTag  = 'c'
	sharedAddrVersion = 1
)

func (t *sharedAddrTable) storeKey(k key) []byte {
	b := []byte{auxKeyPrefix, sharedAddrKeyTag, byte(t.keys.ipv6Bits)}
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, k.hi), k.lo)
}

func (t *sharedAddrTable) save(fn func(key, val []byte)) {
	for _, k := range t.evicted {
		if t.get(k) == nil {
			fn(t.storeKey(k), nil)
		}
	}
	t.evicted = t.evicted[:0]
	le := binary.LittleEndian
	t.dirty.drain(func(slot int) {
		c := &t.sets[slot/sharedAddrWays][slot%sharedAddrWays]
		c.flags |= flagStored
		b := le.AppendUint32([]byte{sharedAddrVersion}, c.period)
		for _, p := range c.distinct {
			b = le.AppendUint64(le.AppendUint64(b, uint64(p[0])), uint64(p[1]))
		}
		fn(t.storeKey(c.key), b)
	})
}

func (t *sharedAddrTable) load(kb, b []byte) error {
	if len(kb) != 17 || len(b) != 5+16*numDistinctSets || b[0] != sharedAddrVersion {
		return fmt.Errorf("%w: a crowd", errInvalidRecord)
	}
	if int(kb[0]) != t.keys.ipv6Bits {
		return fmt.Errorf("%w: a crowd by IPv6 prefixes of %d bits, configured are %d", errInvalidRecord, kb[0], t.keys.ipv6Bits)
	}
	k := key{binary.BigEndian.Uint64(kb[1:]), binary.BigEndian.Uint64(kb[9:])}
	if k == (key{}) || !t.keys.isValid(k) {
		return fmt.Errorf("%w: a crowd of no source", errInvalidRecord)
	}
	le := binary.LittleEndian
	c := sharedAddr{key: k, period: le.Uint32(b[1:]), flags: flagStored}
	for i, v := 0, b[5:]; i < numDistinctSets; i++ {
		c.distinct[i] = [2]sketch.Hashes64{sketch.Hashes64(le.Uint64(v[16*i:])), sketch.Hashes64(le.Uint64(v[16*i+8:]))}
	}
	c.updatePriority()
	t.init()
	set := &t.sets[bucket(t.keys.hash(k), sharedAddrSets)]
	victim := 0
	for i := range set {
		if set[i].key == k {
			victim = i
			break
		}
		if set[i].priority < set[victim].priority {
			victim = i
		}
	}
	set[victim] = c
	return nil
}
