package complaints

import (
	"mime"
	"net/mail"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/internal/lib/received"
)

// RedactedHeader returns the sender, subject and date fields of a spam message for disclosure to a third party. Words
// that could identify the recipient are masked. domains lists the local domains.
func RedactedHeader(text []byte, domains []string) (lines []string) {
	h, _ := splitMail(trimPreamble(text[:min(len(text), MaxSize)]))
	secret := identifyingWords(h, domains)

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

		value = maskWords(value, secret)
		if value != "" {
			lines = append(lines, name+": "+value)
		}
	}
	return lines
}

const (
	maxDisclosedValueLen = 300 // maximum length in bytes of a header value in a report
	maxMaskedWords       = 200
	minMaskedWordLen     = 3 // shorter words are not masked, because they do not identify a recipient
)

// identifyingWords returns the words that identify the recipient of a message: display names, mailbox names and
// domains. They are in lower case, longest first.
func identifyingWords(h header, domains []string) (list []string) {
	add := func(text string) {
		isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
		for word := range strings.FieldsFuncSeq(strings.ToLower(text), isSeparator) {
			if utf8.RuneCountInString(word) >= minMaskedWordLen {
				list = append(list, word)
			}
		}
	}

	for _, f := range h {
		to := f.value
		switch f.name {
		case "received":
			hop := received.Parse(f.value)
			to = hop.Recipient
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
	list = slices.DeleteFunc(list, func(s string) bool { return len(s) < minMaskedWordLen })
	slices.SortFunc(list, func(a, b string) int { return len(b) - len(a) })
	return slices.Compact(list)
}

// maskWords replaces each of the given words in text with xxx.
func maskWords(text string, secret []string) string {
	text = strings.TrimSpace(text)
	if len(secret) > maxMaskedWords {
		return "" // omit the value instead of masking a huge recipient list
	}

	if len(secret) > 0 {
		var words []string
		for _, s := range secret {
			words = append(words, regexp.QuoteMeta(s))
		}
		text = regexp.MustCompile("(?i)"+strings.Join(words, "|")).ReplaceAllString(text, "xxx")
	}
	if len(text) > maxDisclosedValueLen {
		text = strings.ToValidUTF8(text[:maxDisclosedValueLen], "") + "…"
	}
	return text
}
