package complaints

import (
	"mime"
	"net/mail"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/mxshield/mxshield/agent/lib/received"
)

// RedactedHeader returns the sender, subject and date fields of a spam message for disclosure to a third party. Words
// that could identify the recipient are masked, because the report may reach the spammer. In a message to
// anna@example.org, "Subject: Anna, your example.org mailbox is full" becomes "Subject: xxx, your xxx mailbox is full".
func RedactedHeader(text []byte, localDomains []string) (lines []string) {
	h, _ := splitMail(trimPreamble(text[:min(len(text), MaxSize)]))
	wordsToMask := identifyingWords(h, localDomains)

	for _, name := range []string{"From", "Reply-To", "Subject", "Date"} {
		value := readableValue(h.get(strings.ToLower(name)))
		value = maskWords(value, wordsToMask)
		if value != "" {
			lines = append(lines, name+": "+value)
		}
	}
	return lines
}

// readableValue decodes a header value (RFC 2047), so that words can be found in it, and makes it printable.
func readableValue(value string) string {
	if decoded, err := new(mime.WordDecoder).DecodeHeader(value); err == nil {
		value = decoded
	}
	value = strings.ToValidUTF8(value, "?")
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, value)
}

const (
	maxDisclosedValueLen = 300 // maximum length in bytes of a header value in a report
	maxMaskedWords       = 200
	minMaskedWordLen     = 3 // shorter words are not masked, because they do not identify a recipient
)

// identifyingWords returns the words that identify the recipient of a message: display names, mailbox names and
// domains. They are in lower case. The longest come first, so that a word is masked whole even if it starts with
// another.
func identifyingWords(h header, localDomains []string) (words []string) {
	addWordsOf := func(text string) {
		isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
		for word := range strings.FieldsFuncSeq(strings.ToLower(text), isSeparator) {
			if utf8.RuneCountInString(word) >= minMaskedWordLen {
				words = append(words, word)
			}
		}
	}

	for _, f := range h {
		recipients := f.value
		switch f.name {
		case "received":
			recipients = received.Parse(f.value).Recipient
		case "to", "cc", "delivered-to", "x-original-to", "envelope-to": // the value lists the recipients
		default:
			continue
		}

		addresses, err := mail.ParseAddressList(recipients)
		if err != nil {
			addWordsOf(recipients)
			continue
		}

		// Of several recipients, only the local ones need protection. A sole recipient is ours, whatever its domain.
		for _, address := range addresses {
			local, domain, _ := strings.Cut(strings.ToLower(address.Address), "@")
			if slices.Contains(localDomains, domain) || len(addresses) == 1 {
				addWordsOf(address.Name)
				mailbox, _, _ := strings.Cut(local, "+")
				addWordsOf(mailbox)
				words = append(words, domain)
			}
		}
	}

	words = append(words, localDomains...)
	words = slices.DeleteFunc(words, func(s string) bool { return len(s) < minMaskedWordLen })
	slices.SortFunc(words, func(a, b string) int { return len(b) - len(a) })
	return slices.Compact(words)
}

// maskWords replaces each of the given words in text with xxx, ignoring case, and truncates the result.
func maskWords(text string, words []string) string {
	text = strings.TrimSpace(text)
	if len(words) > maxMaskedWords {
		return "" // omit the value instead of masking a huge recipient list
	}

	if len(words) > 0 {
		var patterns []string
		for _, word := range words {
			patterns = append(patterns, regexp.QuoteMeta(word))
		}
		anyWord := regexp.MustCompile("(?i)" + strings.Join(patterns, "|"))
		text = anyWord.ReplaceAllString(text, "xxx")
	}
	if len(text) > maxDisclosedValueLen {
		text = strings.ToValidUTF8(text[:maxDisclosedValueLen], "") + "…"
	}
	return text
}
