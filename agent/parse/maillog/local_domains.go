package maillog

import (
	"bytes"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file finds the local domains in the log, for Options.OnLocalDomain. Their MX hosts become exempt from blocks, so
// a client must not be able to name a domain of its own. A domain therefore counts only if the server has accepted mail
// for it from a client that may not relay, and has delivered that mail to a mailbox or an internal server.

// domainReportInterval is how often a domain is reported while it has mail.
const domainReportInterval = time.Hour

// reportLocalDomain reports the domain of a recipient that was delivered. origTo is the address that the client gave.
func (s *commonState) reportLocalDomain(message *pendingEntry, origTo []byte, at time.Time) {
	if s.onLocalDomain == nil || !message.isInbound() {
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
		return p.Contains(message.Client)
	})
	if domain == nil || isRole || isAmbiguous || mayRelay {
		return
	}

	*s.reportedDomains.Touch(key, maxSessions) = at
	if name := strings.TrimSuffix(string(domain[len("@"):]), "."); !s.server.acceptsSimilarDomains(name) {
		s.onLocalDomain(name, at)
	}
}

// acceptsSimilarDomains reports whether a pattern matches a domain, and also a similar one that anybody could register.
// For example, `^example\.(com|org)$` matches no such domain. `example\.org` matches none for example.org, but does for
// myexample.org and example.org.example.net.
func (s *ServerSettings) acceptsSimilarDomains(domain string) bool {
	lastDot := strings.LastIndex(domain, ".")
	if lastDot < 0 || len(s.DomainPatterns) == 0 {
		return false
	}

	secondLevel := strings.LastIndex(domain[:lastDot], ".") + 1
	similar := []string{changeLetter(domain, len(domain)-1)}
	for i := secondLevel; i < lastDot; i++ {
		similar = append(similar, changeLetter(domain, i))
	}
	return slices.ContainsFunc(s.DomainPatterns, func(p *regexp.Regexp) bool {
		return p.MatchString(domain) && slices.ContainsFunc(similar, p.MatchString)
	})
}

// changeLetter returns s with another letter at index i.
func changeLetter(s string, i int) string {
	letter := "q"
	if toLower(s[i]) == 'q' {
		letter = "z"
	}
	return s[:i] + letter + s[i+1:]
}

// isRelayDomainDelivery reports whether a gateway has passed a message to the internal server of a relay domain. A
// server on loopback is a content filter or a tunnel, which may take mail for any domain.
func (p *postfixParser) isRelayDomainDelivery(d *postfixDelivery) bool {
	if !p.server.LogShowsRelayDomains || d.isLMTP || !isInternalHost(d.relay) {
		return false
	}

	addr, _, _ := parseBracketedAddr(d.relay[index(d.relay, "["):])
	return !addr.IsLoopback()
}
