// Package received parses the Received header field, which each mail server adds to a message (RFC 5321, section 4.4).
//
// The client controls part of the field, such as its HELO name. Parse therefore ignores keywords in comments and quoted
// strings, and takes the client address only from the places where servers write the address that they observed:
//
//	from HELO (NAME [ADDRESS]) by ...       Postfix, Sendmail, OpenSMTPD, Courier, Dovecot
//	from NAME ([ADDRESS] helo=HELO) by ...  Exim, if the client has a DNS name
//	from [ADDRESS] (helo=HELO) by ...       Exim, otherwise
//
// A sender can forge whole fields. The caller decides which fields of a message to believe.
package received

import (
	"net/mail"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// A Hop is a parsed Received field. The parts that the field lacks are zero.
type Hop struct {
	From      string     // all text between "from" and "by"
	Client    netip.Addr // the client's address, if From has one of the known forms
	By        string     // the receiving server
	Protocol  string     // such as ESMTP
	QueueID   string
	Recipient string // servers write it only if there was just one
	Time      time.Time
}

// IsAuthenticated reports whether the client used SMTP AUTH (RFC 3848).
func (h *Hop) IsAuthenticated() bool {
	protocol := strings.ToUpper(h.Protocol)
	return strings.HasSuffix(protocol, "SMTPA") || strings.HasSuffix(protocol, "SMTPSA")
}

// Parse parses the value of a Received field, such as:
//
//	from mail.example.org (mail.example.org [192.0.2.1]) by mx.example.net (Postfix)
//		with ESMTP id 4F2A81C0D3 for <bob@example.net>; Thu, 10 Dec 2026 08:00:00 +0000
func Parse(text string) (hop Hop) {
	words := splitWords(text)
	byIndex := slices.IndexFunc(words, func(word string) bool { return strings.EqualFold(word, "by") })
	if byIndex < 0 {
		byIndex = len(words)
	}

	if byIndex > 1 && strings.EqualFold(words[0], "from") {
		hop.From = strings.Join(words[1:byIndex], " ")
		hop.Client = parseClient(words[1:byIndex])
	}

	// The rest consists of keywords, each followed by its value. The first valid value of a keyword counts.
	for i := byIndex; i+1 < len(words); i++ {
		keyword := words[i]
		value := words[i+1]
		switch {
		case i == byIndex:
			hop.By = value
		case hop.Protocol == "" && strings.EqualFold(keyword, "with"):
			hop.Protocol = value
		case hop.QueueID == "" && strings.EqualFold(keyword, "id") && isQueueID(value):
			hop.QueueID = value
		case hop.Recipient == "" && strings.EqualFold(keyword, "for"):
			hop.Recipient = value
		}
	}

	if i := strings.LastIndexByte(text, ';'); i >= 0 {
		hop.Time = ParseDate(text[i+1:])
	}
	return hop
}

// maxDateLen limits the length of a date string, including parenthesized comments, because mail.ParseDate takes
// quadratic time to parse such a comment.
const maxDateLen = 200

// ParseDate parses the date of an untrusted header field. It returns the zero time if the date is invalid.
func ParseDate(text string) (at time.Time) {
	text = strings.TrimSpace(text)
	if len(text) <= maxDateLen {
		at, _ = mail.ParseDate(text)
	}
	return at
}

// maxWords limits the number of words parsed from one Received field. A typical field has about 30.
const maxWords = 200

// splitWords splits text at whitespace and semicolons. A parenthesized comment or a quoted string is a single word.
func splitWords(text string) (words []string) {
	for len(words) < maxWords {
		text = strings.TrimLeft(text, " \t\r\n;")
		if text == "" {
			return words
		}
		n := wordLen(text)
		words = append(words, text[:n])
		text = text[n:]
	}
	return words
}

// wordLen returns the length of the first word of text.
func wordLen(text string) int {
	depth := 0 // number of open parentheses
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++
		case c == '"':
			i += quotedLen(text[i+1:])
		case c == '(':
			depth++
		case c == ')' && depth > 0:
			depth--
			if depth == 0 {
				return i + 1
			}
		case depth == 0 && strings.IndexByte(" \t\r\n;", c) >= 0:
			return i
		}
	}
	return len(text)
}

// quotedLen returns the length of text up to and including the closing quote, or 0 if there is none.
func quotedLen(text string) int {
	for i := 0; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
	return 0
}

// parseClient extracts the client address from the words between "from" and "by". There must be at least one.
func parseClient(words []string) netip.Addr {
	comment := ""
	if len(words) > 1 && words[1][0] == '(' {
		comment = strings.Trim(words[1], "()")
	}

	var literal string // starts with the opening bracket of the address
	switch {
	case strings.HasPrefix(comment, "["): // Exim format; the HELO name follows the address
		literal = comment
	case strings.HasPrefix(comment, "HELO "): // qmail format; the comment has only the client's claim
		return netip.Addr{}
	case strings.HasPrefix(comment, "helo="), strings.HasPrefix(comment, "ident="), comment == "":
		literal = words[0]
	default:
		// Use the last bracket, because the client can forge earlier text through its ident (RFC 1413) response.
		literal = comment[max(strings.LastIndexByte(comment, '['), 0):]
	}

	literal, ok := strings.CutPrefix(literal, "[")
	if !ok {
		return netip.Addr{}
	}
	literal, _, _ = strings.Cut(literal, "]")
	a, _ := ParseAddr(literal)
	return a
}

// ParseAddr parses an address literal without its brackets, such as "192.0.2.7" or "IPv6:2001:db8::7" (RFC 5321,
// section 4.1.3). The tag "IPv6:" is optional. An IPv4-mapped address is returned as IPv4.
func ParseAddr(text string) (netip.Addr, bool) {
	const tag = "IPv6:"
	if len(text) > len(tag) && strings.EqualFold(text[:len(tag)], tag) {
		text = text[len(tag):]
	}
	a, err := netip.ParseAddr(text)
	return a.Unmap().WithZone(""), err == nil
}

// Postfix has the shortest queue IDs and Courier the longest.
const (
	minQueueIDLen = 5
	maxQueueIDLen = 64
	queueIDChars  = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz-."
)

func isQueueID(id string) bool {
	return len(id) >= minQueueIDLen && len(id) <= maxQueueIDLen && strings.Trim(id, queueIDChars) == ""
}
