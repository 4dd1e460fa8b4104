package score

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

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
	sharedPeriodSeconds = sharedPeriodHours * 3600

	maxSharedAddrs   = 1 << 17 // capacity of a sharedAddrTable
	maxMailOnlyAddrs = 1 << 15 // part of that capacity that sources without logins may take
)

// A sharedAddr holds the evidence that many users or senders share one source, such as a NAT gateway, a load balancer
// or a forwarder. It covers the current 64-hour period and the previous one, and occupies 96 bytes.
type sharedAddr struct {
	key            sourceKey
	period         uint32 // number of 64-hour periods since the Unix epoch
	lastUse        uint32 // value of sharedAddrTable.uses at the source's last event
	lastDelivery   uint32 // time of the last delivery; not persisted
	rejectCount    uint16 // recipients rejected since the last delivery; not persisted
	hasLogins      bool   // the source has had a login
	isStored       bool   // the state file has the entry
	isUnsaved      bool   // the entry has changed since it was saved
	distinctValues [numDistinctSets][2]sketch.Hashes64
}

// These constants index the sets of distinct values in sharedAddr.distinctValues.
const (
	distinctUsers      = iota // users who logged in
	distinctSenders           // sender domains of accepted mail
	distinctRecipients        // recipients of accepted mail
	distinctHours             // hours in which mail was accepted
	numDistinctSets
)

// A sharedAddrTable has an entry for each source with accepted mail or logins. At either limit, it removes the
// eighth of them that are furthest from being shared addresses.
type sharedAddrTable struct {
	keys     keyCodec
	entries  []sharedAddr
	index    map[uint64]int // position in entries, by the hash of the key
	unsaved  int            // number of entries with isUnsaved
	mailOnly int            // number of entries without hasLogins
	removed  []sourceKey    // entries that must still be deleted from the state file
	uses     uint32         // number of events so far
}

func (t *sharedAddrTable) init(k keyCodec) { *t = sharedAddrTable{keys: k, index: map[uint64]int{}} }

// countDistinct returns a lower bound on the number of distinct users, sender domains, recipients or hours in the
// current and the previous period. The argument is one of the distinct* constants.
func (a *sharedAddr) countDistinct(part int) int {
	return (a.distinctValues[part][0] | a.distinctValues[part][1]).Len()
}

// isCurrent reports whether the source has had an event in the period of the given time, or in the previous one.
func (a *sharedAddr) isCurrent(at uint32) bool { return a.period+1 >= at/sharedPeriodSeconds }

// rank returns a number that is higher for an entry that a full table keeps longer. It depends on how close the source
// is to being a shared address, in percent, and then on its last event.
func (a *sharedAddr) rank(now uint32) uint64 {
	if !a.isCurrent(now) {
		return uint64(a.lastUse)
	}

	users := 100 * a.countDistinct(distinctUsers) / minSharedUsers
	mail := min(
		100*a.countDistinct(distinctSenders)/minRelaySenders,
		100*a.countDistinct(distinctRecipients)/minRelayRecipients,
		100*a.countDistinct(distinctHours)/minRelayHours)
	return uint64(1+max(users, mail))<<32 | uint64(a.lastUse)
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

// get returns the entry for a source, or nil if there is none. It is valid until an entry is added or removed.
func (t *sharedAddrTable) get(k sourceKey) *sharedAddr {
	i, ok := t.index[t.keys.hash(k)]
	if !ok || t.entries[i].key != k {
		return nil
	}
	return &t.entries[i]
}

// all yields the entries.
func (t *sharedAddrTable) all(yield func(*sharedAddr) bool) {
	for i := range t.entries {
		if !yield(&t.entries[i]) {
			return
		}
	}
}

// add inserts the entry of a source that has none.
func (t *sharedAddrTable) add(c sharedAddr, now uint32) *sharedAddr {
	switch {
	case t.mailOnly == maxMailOnlyAddrs && !c.hasLogins:
		t.evict(now, func(c *sharedAddr) bool { return !c.hasLogins })
	case len(t.entries) == maxSharedAddrs:
		t.evict(now, func(*sharedAddr) bool { return true })
	}
	if !c.hasLogins {
		t.mailOnly++
	}

	n := len(t.entries)
	if n == cap(t.entries) { // append would exceed the limit
		t.entries = append(make([]sharedAddr, 0, min(2*n+16, maxSharedAddrs)), t.entries...)
	}

	t.uses++
	c.lastUse = t.uses
	t.entries = append(t.entries, c)
	t.index[t.keys.hash(c.key)] = n
	return &t.entries[n]
}

// evict removes the eighth of the candidates with the lowest rank.
func (t *sharedAddrTable) evict(now uint32, isCandidate func(*sharedAddr) bool) {
	ranks := make([]uint64, 0, len(t.entries))
	for c := range t.all {
		if isCandidate(c) {
			ranks = append(ranks, c.rank(now))
		}
	}
	slices.Sort(ranks)

	highest := ranks[len(ranks)/8-1]
	t.removeFunc(func(c *sharedAddr) bool { return isCandidate(c) && c.rank(now) <= highest })
}

// removeFunc removes the entries for which remove returns true.
func (t *sharedAddrTable) removeFunc(remove func(*sharedAddr) bool) {
	clear(t.index)
	left := t.entries[:0]
	for c := range t.all {
		if !remove(c) {
			t.index[t.keys.hash(c.key)] = len(left)
			left = append(left, *c)
			continue
		}

		if c.isStored {
			t.removed = append(t.removed, c.key)
		}
		if c.isUnsaved {
			t.unsaved--
		}
		if !c.hasLogins {
			t.mailOnly--
		}
	}
	t.entries = left
}

func (t *sharedAddrTable) markChanged(c *sharedAddr) {
	if !c.isUnsaved {
		c.isUnsaved = true
		t.unsaved++
	}
}

// observe records the user, sender domain or recipient of an event.
func (t *sharedAddrTable) observe(k sourceKey, e *maillog.Event, at, now uint32) {
	c := t.get(k)
	if c == nil {
		if e.Kind == maillog.Recipient {
			return
		}
		c = t.add(sharedAddr{key: k, period: at / sharedPeriodSeconds, hasLogins: e.Kind == maillog.AuthSuccess}, now)
	}
	if e.Kind == maillog.AuthSuccess && !c.hasLogins {
		c.hasLogins = true
		t.mailOnly--
	}
	t.uses++
	c.lastUse = t.uses

	before := *c
	// If the entry is dated in the future, the system clock was wrong, so move it to the current period.
	if now := (now + maxClockSkew) / sharedPeriodSeconds; c.period > now {
		c.period = now
	}
	which, ok := c.rotate(at / sharedPeriodSeconds)
	if !ok {
		return
	}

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
		c.rejectCount = 0
		c.lastDelivery = max(c.lastDelivery, at)
		// All members of a mailing list count as one recipient, as do all aliases of a mailbox.
		if got := c.distinctValues[distinctRecipients][which]; !got.Has(e.User) && !got.Has(e.OrigRecipient) {
			addValue(distinctRecipients, e.OrigRecipient)
			addValue(distinctRecipients, e.User)
		}
	}
	if c.period != before.period || c.distinctValues != before.distinctValues {
		t.markChanged(c)
	}
}

// addRejects records that n recipients from a source were rejected.
func (t *sharedAddrTable) addRejects(k sourceKey, n int, at uint32) {
	if c := t.get(k); c != nil {
		if c.lastDelivery == 0 { // no delivery has been seen since the agent started
			c.lastDelivery = at
		}
		c.rejectCount = uint16(min(math.MaxUint16, int(c.rejectCount)+n))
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

// save calls fn for up to limit removed or changed entries. Deletions come first, because a source may have returned.
func (t *sharedAddrTable) save(limit int, fn func(key, val []byte)) {
	deletions := min(limit, len(t.removed))
	for _, k := range t.removed[:deletions] {
		fn(t.storeKey(k), nil)
	}
	t.removed = t.removed[deletions:]

	le := binary.LittleEndian
	left := min(limit-deletions, t.unsaved)
	t.unsaved -= left
	for i := 0; left > 0; i++ {
		c := &t.entries[i]
		if !c.isUnsaved {
			continue
		}

		left--
		c.isStored = true
		c.isUnsaved = false
		b := le.AppendUint32([]byte{sharedAddrVersion}, c.period)
		for _, p := range c.distinctValues {
			b = le.AppendUint64(le.AppendUint64(b, uint64(p[0])), uint64(p[1]))
		}
		fn(t.storeKey(c.key), b)
	}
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
	c := sharedAddr{key: k, period: le.Uint32(b[1:]), isStored: true}
	for i, v := 0, b[5:]; i < numDistinctSets; i++ {
		c.distinctValues[i] = [2]sketch.Hashes64{sketch.Hashes64(le.Uint64(v[16*i:])), sketch.Hashes64(le.Uint64(v[16*i+8:]))}
	}
	c.hasLogins = c.countDistinct(distinctUsers) > 0
	t.add(c, c.period*sharedPeriodSeconds)
	return nil
}
