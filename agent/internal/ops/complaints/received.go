package complaints

import (
	"net/mail"
	"net/netip"
	"strings"
	"time"
)

// A hop is what a Received line tells. Its form is that of RFC 5321, section 4.4. Servers write the client's address in these ways:
//
//	from HELO (NAME [ADDRESS]) by ...          Postfix, Sendmail, OpenSMTPD, Courier, Dovecot
//	from NAME ([ADDRESS] helo=HELO) by ...     Exim, with a name that is in the DNS
//	from [ADDRESS] (helo=HELO) by ...          Exim, without one
type hop struct {
	client netip.Addr // not valid: the line has none
	by     string
	with   string // the protocol
	id     string
	to     string // the recipient, if there was only one
	at     time.Time
}

// authenticated says whether the client had logged in (RFC 3848).
func (h *hop) authenticated() bool {
	with := strings.ToUpper(h.with)
	return strings.HasSuffix(with, "SMTPA") || strings.HasSuffix(with, "SMTPSA")
}

// parseReceived reads the value of a Received line. The client has written some of the text in parentheses and quotes, so no word in there
// counts.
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
			by, h.by = i, next
		case i <= by:
		case h.with == "" && strings.EqualFold(w, "with"):
			h.with = next
		case h.id == "" && strings.EqualFold(w, "id"):
			h.id = queueID(next)
		case h.to == "" && strings.EqualFold(w, "for"):
			h.to = next
		}
	}
	if by > 0 && strings.EqualFold(words[0], "from") {
		h.client = clientIn(words[1:by])
	}
	if i := strings.LastIndexByte(text, ';'); i >= 0 {
		h.at = parseDate(text[i+1:])
	}
	return h
}

// maxDate bounds a date with its comments, because mail.ParseDate copies a comment for each of its characters.
const maxDate = 200

func parseDate(text string) (at time.Time) {
	if text = strings.TrimSpace(text); len(text) <= maxDate {
		at, _ = mail.ParseDate(text)
	}
	return at
}

// maxWords bounds the words of one line. A server writes about 30.
const maxWords = 200

// splitWords splits a line at spaces and semicolons. A comment in parentheses is one word, and so is a quoted text.
func splitWords(text string) (words []string) {
	for len(words) < maxWords {
		text = strings.TrimLeft(text, " \t\r\n;")
		if text == "" {
			return words
		}
		n := wordLen(text)
		words, text = append(words, text[:n]), text[n:]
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
			if depth--; depth == 0 {
				return i + 1
			}
		case depth == 0 && strings.IndexByte(" \t\r\n;", c) >= 0:
			return i
		}
	}
	return len(text)
}

// quotedLen returns the length of a quoted text with its last quote. It is 0 if there is none.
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

// clientIn finds the client's address in the words between "from" and "by".
func clientIn(words []string) (a netip.Addr) {
	if len(words) == 0 {
		return a
	}
	comment := ""
	if len(words) > 1 && words[1][0] == '(' {
		comment = strings.Trim(words[1], "()")
	}
	switch {
	case strings.HasPrefix(comment, "["): // Exim; the name that the client gave is behind it
		comment, _, _ = strings.Cut(comment, "]")
		return parseAddr(comment)
	case strings.HasPrefix(comment, "helo="), strings.HasPrefix(comment, "ident="), comment == "":
		if !strings.HasPrefix(words[0], "[") {
			return a
		}
		text, _, _ := strings.Cut(words[0], "]")
		return parseAddr(text)
	}
	i := strings.LastIndexByte(comment, '[') // the client can write into the name in front of it, if it answers to ident
	if i < 0 {
		return a
	}
	text, _, _ := strings.Cut(comment[i:], "]")
	return parseAddr(text)
}

// parseAddr reads "[192.0.2.7" and "[IPv6:2001:db8::7".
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

// Lengths of the ids that mail servers give to messages. Postfix's are the shortest, Courier's the longest.
const minID, maxID = 5, 64

// queueID returns id if it can be one.
func queueID(id string) string {
	if len(id) < minID || len(id) > maxID {
		return ""
	}
	for i := range len(id) {
		if c := id[i]; (c < '0' || c > '9') && (c|0x20 < 'a' || c|0x20 > 'z') && c != '-' && c != '.' {
			return ""
		}
	}
	return id
}
