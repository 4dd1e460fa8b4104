package logsearch

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file decides whether a log line belongs to the sender that a query asks for.

// addressNeedle returns the substring to search logs for: the text with which all addresses in p start. That is
// "192.0.2." for 192.0.2.0/24, and only the first group, "2001:", for an IPv6 network such as 2001:db8::/32.
func addressNeedle(p netip.Prefix) []byte {
	text := p.Addr().String()
	if p.IsSingleIP() {
		return []byte(text)
	}
	if p.Addr().Is4() {
		octets := strings.SplitAfter(text, ".")
		return []byte(strings.Join(octets[:p.Bits()/8], ""))
	}
	return []byte(text[:strings.IndexByte(text, ':')+1])
}

// toLower returns text in lower case. The result is valid until the next call. It converts eight bytes at a time,
// because the conversion dominates the search time.
func (s *search) toLower(text []byte) []byte {
	if cap(s.lowerBuf) < len(text) {
		s.lowerBuf = make([]byte, len(text))
	}
	low := s.lowerBuf[:len(text)]

	i := 0
	for ; i+8 <= len(text); i += 8 {
		word := binary.LittleEndian.Uint64(text[i:])
		binary.LittleEndian.PutUint64(low[i:], maillog.ToLowerASCII8(word))
	}
	for ; i < len(text); i++ {
		low[i] = byte(maillog.ToLowerASCII8(uint64(text[i])))
	}
	return low
}

func isInNetworks(a netip.Addr, networks []netip.Prefix) bool {
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

func containsAny(text []byte, needles [][]byte) bool {
	return slices.ContainsFunc(needles, func(n []byte) bool { return bytes.Contains(text, n) })
}

// connectRejections mark the lines in which Exim, Postfix and Sendmail reject a client before its first command.
var connectRejections = [][]byte{
	[]byte("rejected connection in "), []byte("reject: CONNECT from "), []byte("ruleset=check_relay, "),
}

// namesServer reports whether a line with the marker has the address of one of Query.Servers in brackets.
func (s *search) namesServer(text, marker []byte) bool {
	for at := bytes.Index(text, marker); at >= 0; at = bytes.Index(text, marker) {
		var line []byte
		line, text, _ = bytes.Cut(text[bytes.LastIndexByte(text[:at], '\n')+1:], []byte("\n"))
		for part := range bytes.SplitSeq(line, []byte("[")) {
			inside, _, _ := bytes.Cut(part, []byte("]"))
			a, err := netip.ParseAddr(strings.TrimPrefix(string(inside), "IPv6:"))
			if err == nil && isInNetworks(a.Unmap(), s.query.Servers) {
				return true
			}
		}
	}
	return false
}

// matchesSender reports whether an event matches the query. otherMailbox is true if the MAIL FROM address is in the
// queried domain but differs from Query.Mailbox.
func (s *search) matchesSender(line []byte, e *maillog.Event) (matches, otherMailbox bool) {
	if isInNetworks(e.Source, s.query.Clients) {
		return true, false
	}
	if s.query.Recipient != "" {
		hasRecipient := bytes.Contains(bytes.ToLower(line), []byte("<"+s.query.Recipient+">"))
		return hasRecipient && s.query.HasReply(string(line)), false
	}

	address := bytes.ToLower(envelopeSender(line))
	if s.isRewrittenHere(address) {
		address = maillog.UndoSRS(address)
	}
	if !s.isInDomain(address) {
		return false, false
	}

	sender := string(address)
	if s.query.isHashed {
		sender = s.query.Hash(sender)
	}
	return true, s.query.Mailbox != "" && sender != s.query.Mailbox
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

// envelopeSender returns the MAIL FROM address in a line. It follows "from=<" for Postfix, Sendmail and OpenSMTPD, and
// "F=<" or "<= " for Exim. A client can inject a forged field into the line but gains nothing, because it can use any
// sender address anyway.
func envelopeSender(line []byte) []byte {
	for _, prefix := range []string{
		"from=<", "F=<",
		// These precede the sender of a rejected MAIL command.
		`command="MAIL FROM:<`, "rejected MAIL <", "rejected MAIL FROM:<", "check_mail, arg1=<",
	} {
		if i := bytes.LastIndex(line, []byte(prefix)); i >= 0 {
			sender, _, _ := bytes.Cut(line[i+len(prefix):], []byte(">"))
			return sender
		}
	}
	if _, sender, ok := bytes.Cut(line, []byte(" <= ")); ok {
		sender, _, _ = bytes.Cut(sender, []byte(" "))
		return sender
	}
	return nil
}

// isRejection reports whether an event means that the message was rejected or deferred.
func isRejection(e *maillog.Event, line []byte) bool {
	switch {
	case e.RevokesDelivery && (e.MTA == maillog.Postfix || e.MTA == maillog.Exim):
		return false // the follower adds it to its message
	case e.Kind.Info().Rejection != "":
		return !bytes.Contains(line, []byte("no host name found for IP address")) // Exim may accept the message anyway
	case e.Kind == maillog.Other: // includes local errors such as a full disk or a failed lookup
		return bytes.Contains(line, []byte("reject: ")) || bytes.Contains(line, []byte("rejected ")) ||
			bytes.Contains(line, sendmailRejection) || isDiscard(line)
	}
	return false
}

// isDiscard reports whether a milter or a check of Postfix has discarded a message before it reached the queue.
func isDiscard(line []byte) bool { return discardPattern.Match(line) }

var discardPattern = regexp.MustCompile(`^[^<]*?: (?:milter-)?discard: `)
