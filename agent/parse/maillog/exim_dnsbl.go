package maillog

import (
	"bytes"
	"net/netip"
	"strings"
)

// This file finds the DNSBL in an Exim rejection. Exim has no fixed wording: the administrator or the control panel
// writes the text, and Exim logs its first line (smtp_handle_acl_fail in smtp_in.c). The texts of Sendmail's
// FEATURE(dnsbl) and FEATURE(enhdnsbl) are read in the same way.
//
// These examples both yield the zone dnsbl.example.org:
//
//	192.0.2.7 is listed at dnsbl.example.org
//	Email blocked by dnsbl.example.org

// eximZoneIntroducers are the lower-case phrases after which a rejection names the DNSBL.
var eximZoneIntroducers = []string{
	"listed at ", "listed in ", "listed by ", "listed on ", "list at ", "blocked by ", "blocked using ",
	"found in ", "rbl on ", "rbl at ", "rbl (", "blackhole site ",
}

// maxEximSubjectLen limits the length of the text before such a phrase, not counting the client's host.
const maxEximSubjectLen = 120

// customDNSBLZone returns the DNSBL zone in a text that an administrator has written, or nil, and reports whether it
// is guessed from a link. host is the client as Exim logs it after "H=", which is also the value of $sender_fullhost.
// It is nil for Sendmail.
func customDNSBLZone(text, host []byte, client netip.Addr) (zone []byte, guessed bool) {
	// The host contains the HELO name, in which the client can imitate any phrase. So search only after the host.
	beforeHost, searched, hasHost := bytes.Cut(text, host)
	if !hasHost {
		beforeHost = nil
		searched = text
	}
	searched = truncate(searched, maxReasonLen)
	if !isAboutClient(beforeHost, client) {
		return nil, false
	}

	for _, phrase := range eximZoneIntroducers {
		phraseOffset := indexFold(searched, phrase)
		if phraseOffset < 0 || !isAboutClient(searched[:phraseOffset], client) {
			continue
		}

		after := searched[phraseOffset+len(phrase):]
		name, tail := cutHostName(after)
		zone := trimSuffix(name, ".")
		isWholeName := len(name) <= maxHostLen && !hasPrefix(tail, "@")
		mayBeInHelo := contains(tail, ") [")
		if isWholeName && isZoneName(zone) && !mayBeInHelo {
			return zone, false
		}
	}

	if hasHost && hasPrefix(searched, " is in an RBL") {
		zone = cpanelDNSBLZone(searched)
	} else if subject, link, _ := cut(searched, "://"); isAboutClient(subject, client) && isSpamCopLink(link) {
		zone = []byte(spamCopZone)
	}
	return zone, zone != nil
}

const spamCopZone = "bl.spamcop.net"

// isSpamCopLink reports whether a URL without its scheme is that of a listing on SpamCop, which has only one zone.
func isSpamCopLink(link []byte) bool {
	return hasPrefix(trimPrefix(link, "www."), "spamcop.net/bl.shtml")
}

// isAboutClient reports whether the start of a rejection text names nothing but the client's address. Otherwise the
// list is about something else, such as the sender's domain, or the text quotes what the client has sent.
func isAboutClient(text []byte, client netip.Addr) bool {
	if len(text) > maxEximSubjectLen || bytes.ContainsAny(text, `<@\`) {
		return false
	}
	if containsFold(text, "spf", "helo", "ehlo", "sender domain") {
		return false
	}

	isSeparator := func(r rune) bool { return strings.ContainsRune(" []()", r) }
	for word := range bytes.FieldsFuncSeq(text, isSeparator) {
		addr, isAddr := parseAddr(word)
		if isAddr && addr != client {
			return false
		}
		if !isAddr && contains(bytes.TrimRight(word, "."), ".") {
			return false // a domain name
		}
	}
	return true
}

// isZoneName reports whether a word has the form of a domain name, rather than of an IP address or a plain word.
func isZoneName(word []byte) bool {
	name, topLevel, _ := cutLast(word, ".")
	return len(name) > 0 && len(topLevel) > 0 && isAlpha(topLevel[0])
}

// cpanelDNSBLZone recognizes the two DNSBLs that cPanel offers. Its rejection quotes only a list's TXT record, which
// links to the list's web site.
func cpanelDNSBLZone(text []byte) []byte {
	switch {
	case contains(text, ".spamhaus.org/"):
		return []byte("zen.spamhaus.org")
	case contains(text, ".spamcop.net/"):
		return []byte(spamCopZone)
	}
	return nil
}

// mailACLText returns the reason TEXT in the Exim line "... rejected MAIL <SENDER>: TEXT", or nil. b is the part of the
// line after the client.
func mailACLText(b []byte) []byte {
	head, text, ok := cut(b, ">: ")
	before, sender, _ := cut(head, "<")
	if !ok || !hasSuffix(before, " rejected MAIL ") || bytes.ContainsAny(sender, `<>["\`) {
		return nil
	}
	return text
}
