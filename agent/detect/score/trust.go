package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/config/rules"
)

// This file has the scorer's tests for a legitimate source. The table in history/trust.go says who uses which.

// Credit is what a source has left for its accepted mail and logins.
type Credit struct {
	Messages uint32 // credit for accepted mail, in messages; it halves every 7 days, and offences use it up
	HasUsers bool
	// HasPeerUsers reports that users log in from the source on another node.
	HasPeerUsers bool
}

// Credit returns the credit of the source that contains the address a. It is much faster than Lookup.
func (s *Scorer) Credit(a netip.Addr, now time.Time) Credit {
	k, r, _, _ := s.decayedCopy(a, now)
	r.updatedAt = s.clock.seconds(now) // the source may have no record
	return s.site.credit(k, &r)
}

func (site *siteProfile) credit(k sourceKey, r *sourceRecord) Credit {
	return Credit{
		Messages:     r.acceptedMessages(),
		HasUsers:     site.hasUsers(k, r),
		HasPeerUsers: site.sharedAddrAt(k, r.updatedAt).peerUsers.count() > 0,
	}
}

// isKnown reports whether a source is a known client.
func (site *siteProfile) isKnown(src offenderState) bool {
	return site.isKnownClient(src.addr, site.credit(src.key, src.sourceRecord))
}

// hasUsers reports whether a user has recently logged in from a source. It checks two places, because either can lose
// the information: failed logins use up the login credit, and a source with few users can be evicted from a full table
// of shared addresses.
func (site *siteProfile) hasUsers(k sourceKey, r *sourceRecord) bool {
	return r.loginCredit() > 0 || site.sharedAddrAt(k, r.updatedAt).users() > 0
}

// hasHadUsers is like hasUsers, but lasts for months. An office stays one while all of its passwords are wrong.
func (site *siteProfile) hasHadUsers(k sourceKey, r *sourceRecord) bool {
	return r.loginCount > 0 || site.hasUsers(k, r)
}

// hasHighMailCredit reports whether the source has recently delivered mail to several recipients. An unknown recipient
// in its mail is then assumed to be a former mailbox.
func (r *sourceRecord) hasHighMailCredit() bool {
	return r.scores[rules.CategoryDictionary] < -minHighMailCredit
}

// isActiveSender reports whether mail from the source was recently accepted. Unlike hasHighMailCredit, it ignores the
// number of recipients, because a monitoring system may send all its alerts to one recipient.
func (r *sourceRecord) isActiveSender() bool {
	return r.scores[rules.CategorySpam] < -minActiveSenderCredit
}
