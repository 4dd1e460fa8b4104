package score

import (
	"github.com/mxshield/mxshield/agent/lib/sketch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file detects shared addresses: sources (IPv4 addresses or IPv6 networks) that many parties use, so that a block
// for the offences of one would affect the others. There are two kinds:
//
//   - Many users log in from the source, as from the NAT gateway of an office. Its submission ports are not blocked.
//   - The source is a relay, such as a forwarder or a load balancer: it delivers mail from many sender domains to many
//     recipients over several hours. It is not blocked at all.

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
	relayIdleSeconds = secondsPerHour

	sharedPeriodHours   = 64 // hours per period in which distinct users and senders are counted
	sharedPeriodSeconds = sharedPeriodHours * secondsPerHour
)

// A sharedAddr holds the evidence that many users or senders share one source, such as a NAT gateway, a load balancer
// or a forwarder. It covers the current 64-hour period and the previous one.
type sharedAddr struct {
	key     sourceKey
	period  uint32 // number of 64-hour periods since the Unix epoch
	lastUse uint32 // value of sharedAddrTable.uses at the source's last event

	lastDelivery uint32 // time of the last delivery; not persisted
	rejectCount  uint16 // recipients rejected since the last delivery; not persisted

	hasLogins bool // the source has had a login
	isStored  bool // the state file has the entry
	isUnsaved bool // the entry has changed since it was saved

	logins    []addrUser // users who have logged in to this node; it may include expired ones
	peerUsers peerUsers

	// distinctValues holds bitmaps of hashes, by one of the distinct* constants and by currentPeriod or previousPeriod.
	distinctValues [numDistinctSets][2]sketch.Hashes64
}

// These are the ages of the two periods that a sharedAddr covers.
const (
	currentPeriod = iota
	previousPeriod
)

// These constants index the sets of distinct values in sharedAddr.distinctValues.
const (
	distinctSenders    = iota // sender domains of accepted mail
	distinctRecipients        // recipients of accepted mail
	distinctHours             // hours in which mail was accepted
	numDistinctSets
)

// countDistinct returns a lower bound on the number of distinct sender domains, recipients or hours in the current and
// the previous period. The argument is one of the distinct* constants. Each value sets one of 64 bits, so values can
// collide.
func (a *sharedAddr) countDistinct(set int) int {
	return (a.distinctValues[set][currentPeriod] | a.distinctValues[set][previousPeriod]).Len()
}

// sharedAddrAt returns the users and senders of a source in the three to five days up to a time, which may be none. A
// rule that reads them through it lapses with its evidence. The caller must not change the result.
func (site *siteProfile) sharedAddrAt(k sourceKey, at uint32) *sharedAddr {
	shared := site.sharedAddrs.get(k)
	if shared == nil {
		return &notShared
	}

	if period := at / sharedPeriodSeconds; period > shared.period {
		shared = new(*shared)
		shared.advanceTo(period)
	}
	return shared
}

var notShared sharedAddr

// isCurrent reports whether the source has had an event in the period of the given time, or in the previous one.
func (a *sharedAddr) isCurrent(at uint32) bool { return a.period+1 >= at/sharedPeriodSeconds }

// hasManyUsers reports whether many different users log in from the source.
func (a *sharedAddr) hasManyUsers() bool { return a.users() >= minSharedUsers }

// users returns the number of users who log in from the source, on this node or on a peer.
func (a *sharedAddr) users() int { return max(a.localUsers(), a.peerUsers.count()) }

// isRelay reports whether the source regularly delivers mail from many sender domains to many recipients.
func (a *sharedAddr) isRelay() bool {
	return a.countDistinct(distinctSenders) >= minRelaySenders &&
		a.countDistinct(distinctRecipients) >= minRelayRecipients &&
		a.countDistinct(distinctHours) >= minRelayHours
}

// onlyTriesUnknownRecipients reports whether a source that looked like a relay has stopped delivering mail and only
// tries unknown recipients. Such a source is assumed to be a single attacker that used many sender domains.
func (a *sharedAddr) onlyTriesUnknownRecipients(at uint32) bool {
	return a.rejectCount >= relayRejectLimit && at >= a.lastDelivery+relayIdleSeconds
}

// advanceTo makes the given period the current one, if it is later.
func (a *sharedAddr) advanceTo(period uint32) {
	if period == a.period+1 {
		for i, bitmaps := range a.distinctValues {
			a.distinctValues[i] = [2]sketch.Hashes64{previousPeriod: bitmaps[currentPeriod]}
		}
		a.peerUsers.counts = [2]uint8{previousPeriod: a.peerUsers.counts[currentPeriod]}
	} else if period > a.period {
		a.distinctValues = [numDistinctSets][2]sketch.Hashes64{}
		a.peerUsers = peerUsers{}
	}
	a.period = max(a.period, period)
}

// observe records the user, sender domain or recipient of a successful login, an accepted message or a delivery.
func (t *sharedAddrTable) observe(k sourceKey, e *maillog.Event, at, now uint32) {
	if e.Kind == maillog.Recipient && t.get(k) == nil {
		return
	}
	entry := t.touch(k, e.Kind == maillog.AuthSuccess, at, now)

	before := *entry
	usersChanged := entry.record(e, at, now)
	if usersChanged || entry.period != before.period || entry.distinctValues != before.distinctValues {
		t.markChanged(entry)
	}
}

// touch returns the entry of a source that has had a login or accepted mail, and creates it if necessary.
func (t *sharedAddrTable) touch(k sourceKey, isLogin bool, at, now uint32) *sharedAddr {
	entry := t.get(k)
	if entry == nil {
		entry = t.add(sharedAddr{key: k, period: at / sharedPeriodSeconds, hasLogins: isLogin}, now)
	}

	if isLogin && !entry.hasLogins {
		entry.hasLogins = true
		t.mailOnly--
	}
	t.uses++
	entry.lastUse = t.uses
	return entry
}

// record adds the user, sender domain or recipient of an event to the entry. It reports whether the users have changed.
func (a *sharedAddr) record(e *maillog.Event, at, now uint32) (usersChanged bool) {
	// If the entry is dated in the future, the system clock was wrong, so move it to the current period.
	a.period = min(a.period, (now+maxClockSkew)/sharedPeriodSeconds)

	eventPeriod := at / sharedPeriodSeconds
	a.advanceTo(eventPeriod)
	age := a.period - eventPeriod
	if age > previousPeriod {
		return false
	}

	addValue := func(set int, value uint64) {
		if value != noName {
			a.distinctValues[set][age].Add(value)
		}
	}
	switch e.Kind {
	case maillog.AuthSuccess:
		return e.User != noName && a.addUser(e, eventPeriod)

	case maillog.Delivered:
		addValue(distinctSenders, e.User)
		// Each of the 64 hours in a period has its own bit, so hours are counted exactly.
		a.distinctValues[distinctHours][age] |= 1 << (at / secondsPerHour % sharedPeriodHours)

	case maillog.Recipient:
		a.rejectCount = 0
		a.lastDelivery = max(a.lastDelivery, at)

		// All members of a mailing list count as one recipient, as do all aliases of a mailbox.
		seen := a.distinctValues[distinctRecipients][age]
		if !seen.Has(e.User) && !seen.Has(e.OrigRecipient) {
			addValue(distinctRecipients, e.OrigRecipient)
			addValue(distinctRecipients, e.User)
		}
	}
	return false
}

// addRejects records that n recipients from a source were rejected.
func (t *sharedAddrTable) addRejects(k sourceKey, n int, at uint32) {
	if entry := t.get(k); entry != nil {
		if entry.lastDelivery == 0 { // no delivery has been seen since the agent started
			entry.lastDelivery = at
		}
		addCapped(&entry.rejectCount, n)
	}
}
