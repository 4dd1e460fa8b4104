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
	minRelaySenders    = 12 // distinct sender domains that a source needs to count as a relay
	minRelayRecipients = 12
	minRelayHours      = 3
	// relayRejectLimit is the number of recipients rejected since its last delivery at which a mail relay loses its
	// exemption from blocks.
	relayRejectLimit = 200
	// relayIdleSeconds is the minimum time after a delivery for which a mail relay stays exempt from blocks. A real
	// relay delivers more often than that.
	relayIdleSeconds = 3600

	sharedPeriodHours   = 64 // hours per period in which distinct users and senders are counted
	sharedAddrCacheSets = 512
	sharedAddrCacheWays = 4 // associativity of the shared address cache
)

// A sharedAddr holds the evidence that many users or senders share one source, such as a NAT gateway, a load balancer
// or a forwarder. It covers the current 64-hour period and the previous one, and occupies 80 bytes.
type sharedAddr struct {
	key              sourceKey
	period           uint32 // number of 64-hour periods since the Unix epoch
	flags            uint16 // flagInStateFile if the entry is in the state file, otherwise 0
	evictionPriority uint16 // entries with lower values are evicted first; see updatePriority
	rejectCount      uint16 // recipients rejected since the last delivery; not persisted
	lastDelivery     uint32 // time of the last delivery; not persisted
	distinctValues   [numDistinctSets][2]sketch.Hashes64
}

// These constants index the sets of distinct values in sharedAddr.distinctValues.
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
	keys        keyCodec
	sets        [][sharedAddrCacheWays]sharedAddr // allocated on first use
	dirty       dirtySet
	evictedKeys []sourceKey // evicted entries to delete from the state file
}

func (t *sharedAddrTable) init() {
	if t.sets == nil {
		t.sets, t.dirty = make([][sharedAddrCacheWays]sharedAddr, sharedAddrCacheSets), newDirtySet(sharedAddrCacheSets*sharedAddrCacheWays)
	}
}

// countDistinct returns a lower bound on the number of distinct users, sender domains, recipients or hours in the
// current and the previous period. The argument is one of the distinct* constants.
func (a *sharedAddr) countDistinct(part int) int {
	return (a.distinctValues[part][0] | a.distinctValues[part][1]).Len()
}

// updatePriority sets the entry's eviction priority to how close the source is to qualifying as a shared address, in
// percent. An office NAT gateway with several users therefore stays in the table, even among thousands of mail servers
// that have one sender domain each.
func (a *sharedAddr) updatePriority() {
	mail := min(100*a.countDistinct(distinctSenders)/minRelaySenders, 100*a.countDistinct(distinctRecipients)/minRelayRecipients, 100*a.countDistinct(distinctHours)/minRelayHours)
	a.evictionPriority = uint16(max(100*a.countDistinct(distinctUsers)/minSharedUsers, mail))
}

// priorityInPeriod returns the entry's eviction priority in the given 64-hour counting period, or 0 if the entry has
// expired by then.
func (a *sharedAddr) priorityInPeriod(period uint32) uint16 {
	if a.period+1 < period {
		return 0
	}
	return a.evictionPriority
}

// hasManyUsers reports whether many different users log in from the source.
func (a *sharedAddr) hasManyUsers() bool { return a.countDistinct(distinctUsers) >= minSharedUsers }

// isRelay reports whether the source regularly delivers mail from many sender domains to many recipients.
func (a *sharedAddr) isRelay() bool {
	return a.countDistinct(distinctSenders) >= minRelaySenders && a.countDistinct(distinctRecipients) >= minRelayRecipients && a.countDistinct(distinctHours) >= minRelayHours
}

// onlyTriesUnknownRecipients reports whether a source that looked like a relay has stopped delivering mail and only
// tries unknown recipients. Such a source is assumed to be a single attacker that used many sender domains.
func (a *sharedAddr) onlyTriesUnknownRecipients(at uint32) bool {
	return a.rejectCount >= relayRejectLimit && at >= a.lastDelivery+relayIdleSeconds
}

// rotate starts a new counting period if the given period is later than the current one. It returns 0 if the given
// period is now the current one, and 1 if it is the previous one. For any older period, ok is false.
func (a *sharedAddr) rotate(period uint32) (which int, ok bool) {
	switch {
	case period == a.period:
	case period == a.period+1:
		for i := range a.distinctValues {
			a.distinctValues[i][1], a.distinctValues[i][0] = a.distinctValues[i][0], 0
		}
		a.period = period
	case period > a.period:
		a.distinctValues = [numDistinctSets][2]sketch.Hashes64{}
		a.period = period
	default:
		return 1, period+1 == a.period
	}
	return 0, true
}

// get returns the entry for a source, or nil if there is none.
func (t *sharedAddrTable) get(k sourceKey) *sharedAddr {
	c, _ := t.find(k, t.keys.hash(k))
	return c
}

// find returns the cache entry for source k and its position, or nil if there is none. h is the hash of k.
func (t *sharedAddrTable) find(k sourceKey, h uint64) (c *sharedAddr, slot int) {
	if t.sets == nil {
		return nil, 0
	}
	n := bucketIndex(h, sharedAddrCacheSets)
	for i := range t.sets[n] {
		if c := &t.sets[n][i]; c.key == k {
			return c, n*sharedAddrCacheWays + i
		}
	}
	return nil, 0
}

// add creates a cache entry for a source, evicting the lowest-priority entry in the same cache set.
func (t *sharedAddrTable) add(k sourceKey, h uint64, at, now uint32) (c *sharedAddr, slot int) {
	t.init()
	n, period := bucketIndex(h, sharedAddrCacheSets), now/3600/sharedPeriodHours
	set := &t.sets[n]
	victim := 0
	for i := range set {
		if x, y := set[i].priorityInPeriod(period), set[victim].priorityInPeriod(period); x < y || x == y && set[i].period < set[victim].period {
			victim = i
		}
	}
	if set[victim].flags&flagInStateFile != 0 {
		t.evictedKeys = append(t.evictedKeys, set[victim].key)
	}
	set[victim] = sharedAddr{key: k, period: at / 3600 / sharedPeriodHours}
	return &set[victim], n*sharedAddrCacheWays + victim
}

// observe records the user, sender domain or recipient of an event.
func (t *sharedAddrTable) observe(k sourceKey, h uint64, e *maillog.Event, at, now uint32) {
	c, slot := t.find(k, h)
	if c == nil {
		if e.Kind == maillog.Recipient {
			return
		}
		c, slot = t.add(k, h, at, now)
	}
	// If the entry is dated in the future, the system clock was wrong, so move it to the current period.
	if now := (now + maxClockSkew) / 3600 / sharedPeriodHours; c.period > now {
		c.period = now
	}
	which, ok := c.rotate(at / 3600 / sharedPeriodHours)
	if !ok {
		return
	}
	before := c.distinctValues
	addValue := func(part int, value uint64) {
		if value != 0 {
			c.distinctValues[part][which].Add(value)
		}
	}
	switch e.Kind {
	case maillog.AuthSuccess:
		addValue(distinctUsers, e.User)
	case maillog.Delivered:
		addValue(distinctSenders, e.User)
		// Each of the 64 hours in a period has its own bit, so hours are counted exactly.
		c.distinctValues[distinctHours][which] |= 1 << (at / 3600 % sharedPeriodHours)
	case maillog.Recipient:
		c.rejectCount, c.lastDelivery = 0, max(c.lastDelivery, at)
		// All members of a mailing list count as one recipient, as do all aliases of a mailbox.
		if got := c.distinctValues[distinctRecipients][which]; !got.Has(e.User) && !got.Has(e.OrigRecipient) {
			addValue(distinctRecipients, e.OrigRecipient)
			addValue(distinctRecipients, e.User)
		}
	}
	if c.distinctValues != before {
		c.updatePriority()
		t.dirty.add(slot)
	}
}

// addRejects records that n recipients from a source were rejected.
func (t *sharedAddrTable) addRejects(k sourceKey, h uint64, n int, at uint32) {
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
				if c := &t.sets[i][j]; c.key != (sourceKey{}) && !yield(c) {
					return
				}
			}
		}
	}
}

// exemptionReason returns why a source is exempt from a block as a shared address, or "" if it is not. A source with
// many users is exempt only from blocks that include the submission ports. If mayForge is true, the source may have
// forged its sender domains, so it does not qualify as a relay.
func (t *sharedAddrTable) exemptionReason(k sourceKey, scope block.Scope, at uint32, mayForge bool) string {
	switch c := t.get(k); {
	case c == nil:
	case c.isRelay() && !mayForge && !c.onlyTriesUnknownRecipients(at):
		return fmt.Sprintf("it delivered mail from %d or more sender domains to %d or more recipients, in %d different hours of the last few days, and may be a load balancer, NAT gateway, forwarder or filtering service; if it hides the real clients' IP addresses, they cannot be blocked here: enable the PROXY protocol, or run mxshield on that host",
			minRelaySenders, minRelayRecipients, c.countDistinct(distinctHours))
	case scope == block.ScopeAll && c.hasManyUsers():
		return fmt.Sprintf("%d or more users logged in from it in the last few days, so it may be a NAT gateway, webmail server or load balancer; the submission ports stay open to it", minSharedUsers)
	}
	return ""
}

// A sharedAddr is stored in the state file as follows (little endian, sizes in bytes): version (1), period (4), and for
// each set of distinct values the bitmaps of the current and the previous period (8 each). The record's key is 0xff,
// 'c', the configured IPv6 prefix length (1) and the key of the source (16, big endian).
const (
	sharedAddrKeyTag  = 'c'
	sharedAddrVersion = 1
)

func (t *sharedAddrTable) storeKey(k sourceKey) []byte {
	b := []byte{auxKeyPrefix, sharedAddrKeyTag, byte(t.keys.ipv6Bits)}
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, k.hi), k.lo)
}

func (t *sharedAddrTable) save(fn func(key, val []byte)) {
	for _, k := range t.evictedKeys {
		if t.get(k) == nil {
			fn(t.storeKey(k), nil)
		}
	}
	t.evictedKeys = t.evictedKeys[:0]
	le := binary.LittleEndian
	t.dirty.drain(func(slot int) {
		c := &t.sets[slot/sharedAddrCacheWays][slot%sharedAddrCacheWays]
		c.flags |= flagInStateFile
		b := le.AppendUint32([]byte{sharedAddrVersion}, c.period)
		for _, p := range c.distinctValues {
			b = le.AppendUint64(le.AppendUint64(b, uint64(p[0])), uint64(p[1]))
		}
		fn(t.storeKey(c.key), b)
	})
}

func (t *sharedAddrTable) load(kb, b []byte) error {
	if len(kb) != 17 || len(b) != 5+16*numDistinctSets || b[0] != sharedAddrVersion {
		return fmt.Errorf("%w: malformed shared IP address", errInvalidRecord)
	}
	if int(kb[0]) != t.keys.ipv6Bits {
		return fmt.Errorf("%w: shared IP address uses IPv6 prefix length /%d, but /%d is configured", errInvalidRecord, kb[0], t.keys.ipv6Bits)
	}
	k := sourceKey{binary.BigEndian.Uint64(kb[1:]), binary.BigEndian.Uint64(kb[9:])}
	if k == (sourceKey{}) || !t.keys.isValid(k) {
		return fmt.Errorf("%w: invalid shared IP address", errInvalidRecord)
	}
	le := binary.LittleEndian
	c := sharedAddr{key: k, period: le.Uint32(b[1:]), flags: flagInStateFile}
	for i, v := 0, b[5:]; i < numDistinctSets; i++ {
		c.distinctValues[i] = [2]sketch.Hashes64{sketch.Hashes64(le.Uint64(v[16*i:])), sketch.Hashes64(le.Uint64(v[16*i+8:]))}
	}
	c.updatePriority()
	t.init()
	set := &t.sets[bucketIndex(t.keys.hash(k), sharedAddrCacheSets)]
	victim := 0
	for i := range set {
		if set[i].key == k {
			victim = i
			break
		}
		if set[i].evictionPriority < set[victim].evictionPriority {
			victim = i
		}
	}
	set[victim] = c
	return nil
}
