package score

import (
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A correspondent is a remote host to which three different local users have sent mail on three different days. If such
// a host sends to unknown recipients, its address list probably includes former employees, and a dictionary attack is
// unlikely. Replies by local users do not count, because an attacker can provoke them by sending mail.
const (
	minCorrespondentUsers = 3 // local users who must have sent mail to the host, each on a different day
	// replyWindowSeconds is how long after inbound mail an outbound message to the sender's domain is treated as a
	// reply.
	replyWindowSeconds = 600
	maxInboundDomains  = 1 << 14 // sender domains whose latest message is remembered, at least
)

// correspondentTracker tracks the remote hosts to which local users send mail.
//
// It keeps no record for a host, only facts in a set whose members expire after two to four weeks. Suppose that Alice
// writes to a host on Monday. That adds the facts "Alice", "Monday" and "one user". If Bob writes on the same day, or
// Alice on the next, nothing is added. If Bob writes on Tuesday, that adds "Bob", "Tuesday" and "two users".
type correspondentTracker struct {
	// progress records which users have sent mail to each remote host, and on which days. Its keys come from
	// progressKey.
	progress recentSet
	// lastInbound maps the hash of a sender domain to the time of its latest message.
	lastInbound recent.Map[uint32, uint32]
}

// progressKey returns the key that records one fact about outbound mail to a host. The fact is who sent mail (a user's
// hash), on which day (dayKeyOffset plus the day), or how many distinct users have sent mail so far (countKeyOffset
// plus that number).
func progressKey(host, fact uint64) recentKey {
	h := (host ^ fact*0x9e3779b97f4a7c15) * 0xd6e8feb86659fd93 // the odd factors only mix the bits
	return recentKey{hash: uint32(h >> 32), extra: uint16(h >> 16)}
}

const (
	// countKeyOffset is added to a user count so that its key differs from the keys for users and days.
	countKeyOffset = 1 << 40
	// dayKeyOffset is added to a day number so that its key differs from the keys for users and counts.
	dayKeyOffset = 1 << 41
)

// recordInbound records that mail was received from a domain.
func (c *correspondentTracker) recordInbound(domain, at uint32) {
	if domain != noName {
		c.lastInbound.Put(domain, at, maxInboundDomains)
	}
}

// recordOutbound records that a local user sent mail to a domain through the given MX host.
func (c *correspondentTracker) recordOutbound(host uint64, user, domain, at uint32) {
	if last, ok := c.lastInbound.Get(domain); ok && at-last < replyWindowSeconds {
		return // the message is a reply
	}

	if c.contains(host, at) {
		for n := range uint64(minCorrespondentUsers) { // re-add the host's keys so that they do not expire
			c.progress.add(progressKey(host, countKeyOffset+n+1), at)
		}
		return
	}

	// The message counts only if both its user and its day are new for the host.
	byUser := progressKey(host, uint64(user))
	onDay := progressKey(host, dayKeyOffset+uint64(at/secondsPerDay))
	if c.progress.has(byUser, at) || c.progress.has(onDay, at) {
		return
	}
	c.progress.add(byUser, at)
	c.progress.add(onDay, at)

	// Record the next higher number of users.
	users := uint64(1)
	for users < minCorrespondentUsers && c.progress.has(progressKey(host, countKeyOffset+users), at) {
		users++
	}
	c.progress.add(progressKey(host, countKeyOffset+users), at)
}

// contains reports whether enough local users have sent mail to a host to make it a correspondent. The keys for
// one, two and three users must all be recent.
func (c *correspondentTracker) contains(host uint64, at uint32) bool {
	for n := uint64(minCorrespondentUsers); n > 0; n-- {
		if !c.progress.has(progressKey(host, countKeyOffset+n), at) {
			return false
		}
	}
	return true
}

// observeOutbound records a delivery to the remote host k, and reports whether the message is from a local user: one
// who has authenticated, or who receives mail on this host. It ignores other messages.
func (site *siteProfile) observeOutbound(k sourceKey, e *maillog.Event, at uint32) (isFromLocalUser bool) {
	sender := nameKey(e.User)
	isFromLocalUser = sender.hash != noName && (e.Submission || site.recipients.has(sender, at))
	if isFromLocalUser {
		domain := domainKey(e.OrigRecipient)
		site.correspondents.recordOutbound(site.keys.hash(k), sender.hash, domain.hash, at)
	}
	return isFromLocalUser
}
