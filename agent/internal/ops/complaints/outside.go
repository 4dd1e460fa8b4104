package complaints

import (
	"mime"
	"net/mail"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// ForOutside returns what a stranger may read of a spam: its sender, subject and date, as the spammer has written them. Words by which somebody could find
// out who got it are left out. domains are our own.
func ForOutside(text []byte, domains []string) (lines []string) {
	h, _ := splitMail(clean(text[:min(len(text), MaxSize)]))
	secret := secrets(h, domains)
	for _, name := range []string{"From", "Reply-To", "Subject", "Date"} {
		value := h.get(strings.ToLower(name))
		if plain, err := new(mime.WordDecoder).DecodeHeader(value); err == nil {
			value = plain
		}
		value = strings.Map(func(r rune) rune {
			if !unicode.IsPrint(r) {
				return ' '
			}
			return r
		}, strings.ToValidUTF8(value, "?"))
		if value = hide(value, secret); value != "" {
			lines = append(lines, name+": "+value)
		}
	}
	return lines
}

const (
	maxOutside  = 300 // bytes of a value
	maxSecrets  = 200
	leastSecret = 3 // letters of a word that tells somebody's name
)

// secrets returns the words that tell who got a mail: his names, and those of his mailboxes. They are in lower case, the longest first.
func secrets(h header, domains []string) (list []string) {
	add := func(text string) {
		for _, word := range strings.FieldsFunc(strings.ToLower(text), func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }) {
			if utf8.RuneCountInString(word) >= leastSecret {
				list = append(list, word)
			}
		}
	}
	for _, f := range h {
		to := f.value
		switch f.name {
		case "received":
			hop := parseReceived(f.value)
			to = hop.to
		case "to", "cc", "delivered-to", "x-original-to", "envelope-to":
		default:
			continue
		}
		addresses, err := mail.ParseAddressList(to)
		if err != nil {
			add(to)
			continue
		}
		for _, a := range addresses {
			local, domain, _ := strings.Cut(strings.ToLower(a.Address), "@")
			if slices.Contains(domains, domain) || len(addresses) == 1 {
				add(a.Name)
				mailbox, _, _ := strings.Cut(local, "+")
				add(mailbox)
				list = append(list, domain)
			}
		}
	}
	list = append(list, domains...)
	list = slices.DeleteFunc(list, func(s string) bool { return len(s) < leastSecret })
	slices.SortFunc(list, func(a, b string) int { return len(b) - len(a) })
	return slices.Compact(list)
}

// hide writes xxx for each secret in a text.
func hide(text string, secret []string) string {
	text = strings.TrimSpace(text)
	if len(secret) > maxSecrets {
		return "" // a spammer can name as many as he likes
	}
	if len(secret) > 0 {
		var words []string
		for _, s := range secret {
			words = append(words, regexp.QuoteMeta(s))
		}
		text = regexp.MustCompile("(?i)"+strings.Join(words, "|")).ReplaceAllString(text, "xxx")
	}
	if len(text) > maxOutside {
		text = strings.ToValidUTF8(text[:maxOutside], "") + "…"
	}
	return text
}
