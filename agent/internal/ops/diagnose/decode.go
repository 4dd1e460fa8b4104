package diagnose

import (
	"bytes"
	"html"
	"io"
	"mime/quotedprintable"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
)

// decode makes plain lines of a pasted text: no CR, no "> " in front of quoted lines, no quoted-printable and no HTML.
func decode(text string) string {
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ", "\u200b", "", "\ufeff", "").Replace(text)
	text = unquote(text)
	if softBreak().MatchString(text) {
		text = unprintable(text)
	}
	if markup().MatchString(text) {
		text = unquote(unmark(text))
	}
	return text
}

// quoteMark is what mail programs put in front of the lines that they quote, once for each reply.
var quoteMark = pattern(`(?m)^(?:[>|] ?)+`)

func unquote(text string) string { return quoteMark().ReplaceAllString(text, "") }

// softBreak shows that a text is still in quoted-printable (RFC 2045, section 6.7): a line ends with "=", or an "=" is written as =3D.
var softBreak = pattern(`(?m)[^\s=]=$|=3D`)

func unprintable(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		// Line by line, because the decoder stops at the first line that is not encoded.
		soft := strings.HasSuffix(line, "=\n")
		plain, err := io.ReadAll(quotedprintable.NewReader(strings.NewReader(strings.TrimSuffix(line, "\n"))))
		if err != nil {
			plain = []byte(strings.TrimSuffix(strings.TrimSuffix(line, "\n"), "="))
		}
		b.WriteString(latin(string(bytes.TrimRight(plain, "\n"))))
		if !soft {
			b.WriteByte('\n')
		}
	}
	return b.String()
}

// latin decodes a line that is not in UTF-8 as Windows-1252, which has all of ISO 8859-1.
func latin(line string) string {
	if !utf8.ValidString(line) {
		if t, err := charmap.Windows1252.NewDecoder().String(line); err == nil {
			return t
		}
	}
	return line
}

var (
	markup   = pattern(`(?i)</?(?:p|br|td|tr|div|span|html|b|font|pre)\b[^<>]*>|&(?:lt|gt|amp|quot|nbsp|#\d+);`)
	lineTags = pattern(`(?i)</?(?:p|br|td|tr|div|li|pre|h\d)\b[^<>]*>`)
	tags     = pattern(`(?i)</?(?:html|head|body|table|tbody|span|b|i|a|font|img|ul|ol|hr|strong|em|style|title|meta)\b[^<>]*>`)
)

// unmark takes HTML away. Mail addresses in angle brackets stay.
func unmark(text string) string {
	text = lineTags().ReplaceAllString(text, "\n")
	return strings.ReplaceAll(html.UnescapeString(tags().ReplaceAllString(text, "")), "\u00a0", " ")
}
