package maillog

import (
	"bytes"
	"net/netip"
	"slices"
	"time"
)

// This file finds the local domains in the log, for Options.OnLocalDomain. Their MX hosts become exempt from blocks, so
// a client must not be able to name a domain of its own. A domain therefore counts only if the server has accepted mail
// for it from a client that may not relay, and has delivered that mail to a mailbox.

// domainReportInterval is how often a domain is reported while it has mail.
const domainReportInterval = time.Hour

// reportLocalDomain reports the domain of a recipient that was delivered to a mailbox. origTo is the address that the
// client gave.
func (s *commonState) reportLocalDomain(message *pendingEntry, origTo []byte, at time.Time) {
	if s.onLocalDomain == nil || s.server.AcceptsAnyDomain || !message.isInbound() {
		return
	}
	name, domain := splitAddress(origTo)
	key := s.hashDomainOf(origTo)
	if last := s.reportedDomains.Get(key); last != nil && at.Sub(*last).Abs() < domainReportInterval {
		return
	}

	// Some sites accept these names in any domain.
	isRole := equalFold(name, "postmaster") || equalFold(name, "abuse")
	// A local part can imitate the end of the address and the fields after it.
	isAmbiguous := contains(s.currentLine, `"@`) || bytes.Count(s.currentLine, []byte(" relay=")) > 1
	mayRelay := slices.ContainsFunc(s.server.TrustedNetworks, func(p netip.Prefix) bool {
		return p.Contains(message.source())
	})
	if domain == nil || isRole || isAmbiguous || mayRelay {
		return
	}

	*s.reportedDomains.Touch(key, maxSessions) = at
	s.onLocalDomain(string(bytes.TrimPrefix(domain, []byte("@"))), at)
}
