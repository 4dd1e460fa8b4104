package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// A correspondent is a remote host to which three different local users have sent mail on three different days. If such
// a host sends to unknown recipients, its address list probably includes former employees, and a dictionary attack is
// unlikely. Replies by local users do not count, because an attacker can provoke them by sending mail.
const (
	minCorrespondentUsers = 3 // local users who must have sent mail to the host, each on a different day
	// replyWindowSeconds is how long after inbound mail an outbound message to the sender's domain is treated as a
	// reply.
	replyWindowSeconds = 600
	inboundDomainSlots = 4096
)

// correspondentTracker tracks the remote hosts to which local users send mail.
type correspondentTracker struct {
	// progress records which users have sent mail to each remote host, and on which days. Its keys come from
	// progressKey.
	progress recentSet
	// lastInbound holds the hash of a sender domain and the time of its latest message, indexed by that hash.
	lastInbound [inboundDomainSlots][2]uint32
}

// progressKey returns the Bloom filter key that records one fact about outbound mail to a host. The value argument
// identifies the fact: who sent mail (a user's hash), on which day (dayKeyOffset plus the day), or how many distinct
// users have sent mail so far (countKeyOffset plus that number).
func progressKey(host uint64, value uint64) uint32 {
	return uint32((host ^ value*0x9e3779b97f4a7c15) * 0xd6e8feb86659fd93 >> 32)
}

const (
	// countKeyOffset is added to a user count so that its Bloom filter key differs from the keys for users and days.
	countKeyOffset = 1 << 40
	// dayKeyOffset is added to a day number so that its Bloom filter key differs from the keys for users and counts.
	dayKeyOffset = 1 << 41
)

// recordInbound records that mail was received from a domain.
func (c *correspondentTracker) recordInbound(domain, at uint32) {
	if domain != 0 {
		c.lastInbound[domain%inboundDomainSlots] = [2]uint32{domain, at}
	}
}

// recordOutbound records that a local user sent mail to a domain through the given MX host.
func (c *correspondentTracker) recordOutbound(host uint64, user, domain, at uint32) {
	if x := c.lastInbound[domain%inboundDomainSlots]; x[0] == domain && at-x[1] < replyWindowSeconds {
		return
	}
	if c.progress.rotateIfDue(at); c.contains(host) {
		for n := range uint64(minCorrespondentUsers) { // re-add the host's Bloom filter keys so that they do not expire
			c.progress.add(progressKey(host, countKeyOffset+n+1), at)
		}
		return
	}
	byUser, onDay := progressKey(host, uint64(user)), progressKey(host, dayKeyOffset+uint64(at/86400))
	if c.progress.has(byUser) || c.progress.has(onDay) {
		return
	}
	c.progress.add(byUser, at)
	c.progress.add(onDay, at)
	n := uint64(1)
	for ; n < minCorrespondentUsers && c.progress.has(progressKey(host, countKeyOffset+n)); n++ {
	}
	c.progress.add(progressKey(host, countKeyOffset+n), at)
}

// contains reports whether enough local users have sent mail to a host to make it a correspondent. It checks the Bloom
// filter keys for one, two and three users, because a false positive on all three is very unlikely.
func (c *correspondentTracker) contains(host uint64) bool {
	for n := uint64(minCorrespondentUsers); n > 0; n-- {
		if !c.progress.has(progressKey(host, countKeyOffset+n)) {
			return false
		}
	}
	return true
}

// recordOutbound records a delivery to the remote host with hash h. It ignores messages that no local user sent.
func (s *siteProfile) recordOutbound(h uint64, e *maillog.Event, at uint32) {
	if s.isFromLocalUser(e) {
		s.correspondents.recordOutbound(h, uint32(e.User>>32), uint32(e.OrigRecipient), at)
	}
}
