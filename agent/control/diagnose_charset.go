package control

import (
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
)

// AskText converts pasted or saved text into the form that an [AskRequest] requires: UTF-8 of at most MaxAsk bytes. It
// decodes UTF-16 with a byte order mark, and treats invalid UTF-8 as Windows-1252, a superset of ISO 8859-1. Text in
// those encodings would otherwise be corrupted when it is encoded as JSON.
func AskText(text string) string {
	hasBOM := strings.HasPrefix(text, "\xff\xfe") || strings.HasPrefix(text, "\xfe\xff")
	if hasBOM {
		utf16 := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewDecoder()
		if decoded, err := utf16.String(text); err == nil {
			text = decoded
		}
	}

	// The caller may have truncated the text within a character, which does not mean that it has another encoding.
	if whole := trimPartialRune(text); utf8.ValidString(whole) {
		text = whole
	} else if decoded, err := charmap.Windows1252.NewDecoder().String(text); err == nil {
		text = decoded
	}

	text = trimPartialRune(text[:min(len(text), MaxAsk)])
	return strings.ToValidUTF8(text, "?")
}

// trimPartialRune removes an incomplete UTF-8 sequence from the end of a truncated text.
func trimPartialRune(text string) string {
	const maxPartialLen = utf8.UTFMax - 1
	for i := max(len(text)-maxPartialLen, 0); i < len(text); i++ {
		if !utf8.FullRuneInString(text[i:]) { // an invalid byte counts as a full rune
			return text[:i]
		}
	}
	return text
}
