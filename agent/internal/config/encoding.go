package config

import (
	"encoding/binary"
	"strings"
	"unicode"
	"unicode/utf16"
)

// This file normalizes the encodings and line endings that editors produce. YAML requires UTF-8, and lines may end in
// LF, CRLF or CR.

// utf16ByteOrders maps the byte order marks of UTF-16 to the byte order that they announce (RFC 2781).
var utf16ByteOrders = map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian}

// normalizeText converts src to UTF-8 with no byte order mark and with LF line endings, so that line numbers match
// those in any editor. Invalid bytes become U+FFFD. That character is rejected later unless it is in a comment, so a
// Latin-1 character in a comment is harmless.
func normalizeText(src []byte) string {
	text := strings.TrimPrefix(string(src), "\ufeff") // the byte order mark of UTF-8

	firstTwoBytes := src[:min(2, len(src))]
	if order, isUTF16 := utf16ByteOrders[string(firstTwoBytes)]; isUTF16 {
		var units []uint16
		for rest := src[2:]; len(rest) >= 2; rest = rest[2:] {
			units = append(units, order.Uint16(rest))
		}
		text = string(utf16.Decode(units))
	}

	text = strings.ToValidUTF8(text, "\ufffd")
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
}

// findInvisibleChar returns the first invisible or misleading character in s, and what to say about its line. problem
// is empty if there is no such character. For example, YAML does not treat a no-break space as a space. Such characters
// usually come from text copied from a web page or a word processor.
func findInvisibleChar(s string) (r rune, problem string) {
	for _, r := range s {
		switch {
		case r == unicode.ReplacementChar:
			return r, "is not valid UTF-8"
		case r == 0:
			return r, "contains a NUL byte"
		case r > unicode.MaxASCII && unicode.IsSpace(r):
			return r, "contains a non-ASCII space"
		case unicode.Is(unicode.Cf, r), // format characters, such as the zero-width space
			unicode.IsControl(r) && r != '\n' && r != '\t':
			return r, "contains an invisible character"
		}
	}
	return 0, ""
}

// invisibleCharHint returns advice on how to remove the character r from the file.
func invisibleCharHint(r rune) string {
	switch r {
	case unicode.ReplacementChar:
		return "save the file as UTF-8 instead of Latin-1, Windows-1252 or ANSI"
	case 0:
		return "save the file as UTF-8, or as UTF-16 with a byte order mark"
	}
	return "retype the line; such characters usually come from text copied from a web page or a word processor"
}
