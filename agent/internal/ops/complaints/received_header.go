package complaints

import (
	"net/mail"
	"net/netip"
	"strings"
	"time"
)

// A hop is a parsed Received field (RFC 5321, section 4.4). Servers write the client address in these forms:
//
//	from HELO (NAME [ADDRESS]) by ...       Postfix, Sendmail, OpenSMTPD, Courier, Dovecot
//	from NAME ([ADDRESS] helo=HELO) by ...  Exim, if the client has a DNS name
//	from [ADDRESS] (helo=HELO) by ...       Exim, otherwise
type hop struct {
	client     netip.Addr // zero if the field has no client address
	receivedBy string
	protocol   string // protocol, such as ESMTP
	queueID    string
	recipient  string // the recipient, if there was only one
	receivedAt time.Time
}

// isAuthenticated reports whether the client used SMTP AUTH (RFC 3848).
func (h *hop) isAuthenticated() bool {
	with := strings.ToUpper(h.protocol)
	return strings.HasSuffix(with, "SMTPA") || strings.HasSuffix(with, "SMTPSA")
}

// parseReceived parses the value of a Received field. It ignores keywords in comments and quoted strings, because the
// client controls part of that text.
func parseReceived(text string) (h hop) {
	words := splitWords(text)
	by := len(words)
	for i, w := range words {
		next := ""
		if i+1 < len(words) {
			next = words[i+1]
		}
		switch {
		case i < by && strings.EqualFold(w, "by"):
			by = i
			h.receivedBy = next
		case i <= by:
		case h.protocol == "" && strings.EqualFold(w, "with"):
			h.protocol = next
		case h.queueID == "" && strings.EqualFold(w, "id"):
			h.queueID = queueID(next)
		case h.recipient == "" && strings.EqualFold(w, "for"):
			h.recipient = next
		}
	}
	if by > 0 && strings.EqualFold(words[0], "from") {
		h.client = parseClientAddr(words[1:by])
	}
	if i := strings.LastIndexByte(text, ';'); i >= 0 {
		h.receivedAt = parseDate(text[i+1:])
	}
	return h
}

// maxDateLen limits the length of a date string, including parenthesized comments, because mail.ParseDate takes
// quadratic time to parse such a comment.
const maxDateLen = 200

func parseDate(text string) (at time.Time) {
	text = strings.TrimSpace(text)
	if len(text) <= maxDateLen {
		at, _ = mail.ParseDate(text)
	}
	return at
}

// maxReceivedWords limits the number of words parsed from one Received field. A typical field has about 30.
const maxReceivedWords = 200

// splitWords splits text at whitespace and semicolons. A parenthesized comment or a quoted string is a single word.
func splitWords(text string) (words []string) {
	for len(words) < maxReceivedWords {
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

func wordLen(text string) int {
	depth := 0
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

// parseClientAddr extracts the client address from the words between "from" and "by".
func parseClientAddr(words []string) (a netip.Addr) {
	if len(words) == 0 {
		return a
	}
	comment := ""
	if len(words) > 1 && words[1][0] == '(' {
		comment = strings.Trim(words[1], "()")
	}
	switch {
	case strings.HasPrefix(comment, "["): // Exim format; the HELO name follows the address
		comment, _, _ = strings.Cut(comment, "]")
		return parseAddr(comment)
	case strings.HasPrefix(comment, "helo="), strings.HasPrefix(comment, "ident="), comment == "":
		if !strings.HasPrefix(words[0], "[") {
			return a
		}
		text, _, _ := strings.Cut(words[0], "]")
		return parseAddr(text)
	}
	// Use the last opening bracket, because the client can forge earlier text through its ident (RFC 1413) response.
	i := strings.LastIndexByte(comment, '[')
	if i < 0 {
		return a
	}
	text, _, _ := strings.Cut(comment[i:], "]")
	return parseAddr(text)
}

// parseAddr parses an address literal whose closing bracket has been removed, such as "[192.0.2.7" or
// "[IPv6:2001:db8::7".
func parseAddr(text string) netip.Addr {
	text = strings.TrimPrefix(text, "[")
	if len(text) > 5 && strings.EqualFold(text[:5], "IPv6:") {
		text = text[5:]
	}
	a, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Addr{}
	}
	return a.Unmap().WithZone("")
}

// These are the length limits of a queue ID. Postfix has the shortest IDs and Courier the longest.
const minQueueIDLen, maxQueueIDLen = 5, 64

// queueID returns id if it is a well-formed queue ID, and "" otherwise.
func queueID(id string) string {
	if len(id) < minQueueIDLen || len(id) > maxQueueIDLen {
		return ""
	}
	for i := range len(id) {
		if c := id[i]; (c < '0' || c > '9') && (c|0x20 < 'a' || c|0x20 > 'z') && c != '-' && c != '.' {
			return ""
		}
	}
	return id
}
