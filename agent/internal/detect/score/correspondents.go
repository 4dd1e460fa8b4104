package score

import "github.com/mxshield/mxshield/agent/internal/parse/maillog"

// A host to which local users send mail is unlikely to run a dictionary attack; more probably its address list includes
// former employees. A host becomes a correspondent once three local users have written to it on three different days.
// Replies do not count, because an attacker that sends mail also receives some.
const (
	minCorrespondentUsers = 3   // distinct users required, each on a different day
	replyWindowSeconds    = 600 // seconds after inbound mail in which mail to its domain counts as a reply
	inboundSlots          = 4096
)

// correspondents tracks the hosts to which local users send mail.
type correspondents struct {
	progress    recentSet               // progress of each host; see progressKey
	lastInbound [inboundSlots][2]uint32 // sender domain and time of the latest inbound mail per slot
}

// progressKey returns the Bloom filter key for one fact about a host: that a given user wrote to it, that it was
// written to on a given day, or that it has reached a given count of users and days.
func progressKey(host uint64, fact uint64) uint32 {
	return uint32((host ^ fact*0x9e3779b97f4a7c15) * 0xd6e8feb86659fd93 >> 32)
}

const (
	factCountBase = 1 << 40 // added to a count to form a fact for progressKey
	factDayBase   = 1 << 41 // added to a day since the Unix epoch to form a fact for progressKey
)

// recordInbound records that mail was received from a domain.
func (c *correspondents) recordInbound(domain, at uint32) {
	if domain != 0 {
		c.lastInbound[domain%inboundSlots] = [2]uint32{domain, at}
	}
}

// recordOutbound records that a local user sent mail to a domain through the given MX host.
func (c *correspondents) recordOutbound(host uint64, user, domain, at uint32) {
	if x := c.lastInbound[domain%inboundSlots]; x[0] == domain && at-x[1] < replyWindowSeconds {
		return
	}
	if c.progress.advance(at); c.contains(host) {
		for n := range uint64(minCorrespondentUsers) { // refresh the keys so that they do not expire
			c.progress.add(progressKey(host, factCountBase+n+1), at)
		}
		return
	}
	byUser, onDay := progressKey(host, uint64(user)), progressKey(host, factDayBase+uint64(at/86400))
	if c.progress.has(byUser) || c.progress.has(onDay) {
		return
	}
	c.progress.add(byUser, at)
	c.progress.add(onDay, at)
	n := uint64(1)
	for ; n < minCorrespondentUsers && c.progress.has(progressKey(host, factCountBase+n)); n++ {
	}
	c.progress.add(progressKey(host, factCountBase+n), at)
}

// contains reports whether a host is a correspondent. It checks the keys of all counts, because the Bloom filter may
// give a false positive for one of them but hardly for all.
func (c *correspondents) contains(host uint64) bool {
	for n := uint64(minCorrespondentUsers); n > 0; n-- {
		if !c.progress.has(progressKey(host, factCountBase+n)) {
			return false
		}
	}
	return true
}

// recordOutbound records that a remote host accepted a message, if a local user sent it.
func (s *siteProfile) recordOutbound(h uint64, e *maillog.Event, at uint32) {
	if s.isFromLocalUser(e) {
		s.correspondents.recordOutbound(h, uint32(e.User>>32), uint32(e.OrigRecipient), at)
	}
}
