package config

import (
	"bytes"
	"encoding/binary"
	"strings"
	"unicode"
	"unicode/utf16"
)

// This file makes plain text of a file as editors save it. YAML wants UTF-8; lines end in any of three ways.

// Byte order marks (RFC 3629, RFC 2781).
var (
	bomUTF8  = []byte{0xef, 0xbb, 0xbf}
	bomUTF16 = map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian}
)

// plainText returns the text without its mark and with \n at the end of lines, so that line numbers are those of every editor. What
// is no text in any of the encodings becomes U+FFFD, which strange finds where it matters: umlauts in a comment harm nobody.
func plainText(src []byte) string {
	text := ""
	if order := bomUTF16[string(src[:min(2, len(src))])]; order != nil {
		units := make([]uint16, 0, len(src)/2)
		for b := src[2:]; len(b) > 1; b = b[2:] {
			units = append(units, order.Uint16(b))
		}
		text = string(utf16.Decode(units))
	} else {
		text = strings.ToValidUTF8(string(bytes.TrimPrefix(src, bomUTF8)), "\ufffd")
	}
	return strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
}

// strange finds a character that nobody sees and that means something else than it looks like: a no-break space is no space to
// YAML. Such come with what is copied from a web page or a word processor.
func strange(s string) (r rune, what string) {
	for _, r := range s {
		switch {
		case r == unicode.ReplacementChar:
			return r, "is no UTF-8 text"
		case r == 0:
			return r, "has a NUL byte in it"
		case r > unicode.MaxASCII && unicode.IsSpace(r):
			return r, "has a space in it that is none to YAML"
		case unicode.Is(unicode.Cf, r), unicode.IsControl(r) && r != '\n' && r != '\t':
			return r, "has an invisible character in it"
		}
	}
	return 0, ""
}

// strangeHint tells how to remove such a character.
func strangeHint(r rune) string {
	switch r {
	case unicode.ReplacementChar:
		return "save the file as UTF-8; an editor that says Latin-1, Windows-1252 or ANSI can do that"
	case 0:
		return "save the file as UTF-8; UTF-16 is read too if it begins with its byte order mark"
	}
	return "write that line again by hand; characters like this come with text that is copied from a web page or a word processor"
}
