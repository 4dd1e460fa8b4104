package logsearch

import (
	"bytes"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/wordscan"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file decides whether a log line belongs to the sender that a query asks for.

// searchWords holds the words of which a line about the queried mail has one.
type searchWords struct {
	domain    []string // in the sender of every message of Query.Domain
	mailbox   []string // in the sender of every message of Query.Mailbox
	addresses []string // of Query.Clients and Query.Recipient

	relevant *wordscan.Set // domain and addresses
}

func newSearchWords(q *Query) (words searchWords) {
	if q.Domain != "" {
		words.domain = []string{q.Domain}
	}
	words.mailbox = words.domain
	if q.Mailbox != "" && !q.isHashed {
		words.mailbox = maillog.SenderForms(q.Mailbox)
	}

	if q.Recipient != "" {
		words.addresses = []string{q.Recipient}
	}
	for _, p := range q.Clients {
		words.addresses = append(words.addresses, addressWords(p)...)
	}

	words.relevant = wordscan.New(slices.Concat(words.domain, words.addresses)...)
	return words
}

// addressWords returns the substrings to search logs for: the texts with which the addresses in p start. That is
// "192.0.2." for 192.0.2.0/24, and only the first group, "2001:", for an IPv6 network such as 2001:db8::/32.
func addressWords(p netip.Prefix) []string {
	text := p.Addr().String()
	switch {
	case p.Addr().Is4():
		octets := strings.SplitAfter(text, ".")
		return []string{strings.Join(octets[:p.Bits()/8], "")}
	case !p.IsSingleIP():
		return []string{text[:strings.IndexByte(text, ':')+1]}
	}

	// Sendmail logs the groups of zeros for which "::" stands, and a server may also log leading zeros.
	expanded := p.Addr().StringExpanded()
	return []string{text, leadingZeros.ReplaceAllString(expanded, ""), expanded}
}

// leadingZeros matches the zeros that can be omitted at the start of a group of four digits.
var leadingZeros = regexp.MustCompile(`\b0{1,3}`)

// toLower returns text in lower case. The result is valid until the next call.
func (s *search) toLower(text []byte) []byte {
	s.lowerBuf = s.lowerBuf[:0]
	for _, c := range text {
		if 'A' <= c && c <= 'Z' {
			c += 'a' - 'A'
		}
		s.lowerBuf = append(s.lowerBuf, c)
	}
	return s.lowerBuf
}

func isInNetworks(a netip.Addr, networks []netip.Prefix) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

func (s *search) hasServers() bool { return len(s.query.Servers) > 0 }

// isServer reports whether a client is one of Query.Servers.
func (s *search) isServer(client netip.Addr) bool { return isInNetworks(client, s.query.Servers) }

// matchesSender reports whether the mail of a client and a MAIL FROM address matches the query. otherMailbox is true if
// the address is in the queried domain but differs from Query.Mailbox.
func (s *search) matchesSender(client netip.Addr, address []byte) (matches, otherMailbox bool) {
	if isInNetworks(client, s.query.Clients) {
		return true, false
	}

	address = s.toLower(address)
	if s.isRewrittenHere(address) {
		address = maillog.UndoSRS(address)
	}
	address = maillog.UndoBATV(address)
	if !s.isInDomain(address) {
		return false, false
	}
	if s.query.Mailbox == "" {
		return true, false
	}

	sender := string(address)
	if s.query.isHashed {
		sender = s.query.Hash(sender)
	}
	return true, sender != s.query.Mailbox
}

// untaggedMailbox returns q.Mailbox without its BATV tag. It has one if it comes from a pasted bounce.
func (q *Query) untaggedMailbox() string { return string(maillog.UndoBATV([]byte(q.Mailbox))) }

// matchesReply reports whether a line has the recipient and the reply of a query by Query.Recipient.
func (s *search) matchesReply(line []byte) bool {
	hasRecipient := bytes.Contains(s.toLower(line), []byte("<"+s.query.Recipient+">"))
	return hasRecipient && s.query.HasReply(string(line))
}

// isRewrittenHere reports whether this site has applied SRS to a sender, as postsrsd does before Postfix logs it. The mail
// of another forwarder has that forwarder's domain, or SRS1.
func (s *search) isRewrittenHere(address []byte) bool {
	_, domain, _ := bytes.Cut(address, []byte("@"))
	return bytes.HasPrefix(address, []byte("srs0")) && s.query.IsOwnDomain != nil && s.query.IsOwnDomain(string(domain))
}

// isInDomain reports whether an email address is in Query.Domain or in one of its subdomains.
func (s *search) isInDomain(address []byte) bool {
	at := bytes.LastIndexByte(address, '@')
	return at >= 0 && s.query.Domain != "" && strings.HasSuffix("."+string(address[at+1:]), "."+s.query.Domain)
}
