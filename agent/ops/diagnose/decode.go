package diagnose

import (
	"html"
	"io"
	"mime/quotedprintable"
	"strings"
)

// decodePastedText converts pasted text to plain lines. It removes carriage returns, "> " quote prefixes,
// quoted-printable encoding and HTML.
func decodePastedText(text string) string {
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ", "\u200b", "", "\ufeff", "").Replace(text)
	text = unquote(text)

	if quotedPrintableMarker().MatchString(text) {
		text = decodeQuotedPrintable(text)
	}
	if htmlMarkup().MatchString(text) {
		text = unquote(stripHTML(text))
	}
	return text
}

// quotePrefix matches the prefix that mail clients add to quoted lines, once for each reply.
var quotePrefix = lazyRegexp(`(?m)^(?:[>|] ?)+`)

func unquote(text string) string { return quotePrefix().ReplaceAllString(text, "") }

// quotedPrintableMarker detects text that is still in quoted-printable encoding (RFC 2045, section 6.7): a line ends
// with "=", or an "=" is written as =3D.
var quotedPrintableMarker = lazyRegexp(`(?m)[^\s=]=$|=3D`)

// decodeQuotedPrintable decodes text in which only some lines may be encoded. An "=" at the end of a line is a soft
// break, which joins the line to the next one.
func decodeQuotedPrintable(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		// Decode line by line, because the decoder stops at the first line that is not encoded.
		isSoftBreak := strings.HasSuffix(line, "=\n")
		line = strings.TrimSuffix(line, "\n")
		plain, err := io.ReadAll(quotedprintable.NewReader(strings.NewReader(line)))
		if err != nil {
			plain = []byte(strings.TrimSuffix(line, "="))
		}

		decoded := strings.TrimRight(string(plain), "\n")
		b.WriteString(strings.ToValidUTF8(decoded, "\ufffd"))
		if !isSoftBreak {
			b.WriteByte('\n')
		}
	}
	return b.String()
}

var (
	htmlMarkup    = lazyRegexp(`(?i)</?(?:p|br|td|tr|div|span|html|b|font|pre)\b[^<>]*>|&(?:lt|gt|amp|quot|nbsp|#\d+);`)
	lineBreakTags = lazyRegexp(`(?i)</?(?:p|br|td|tr|div|li|pre|h\d)\b[^<>]*>`)
	otherTags     = lazyRegexp(`(?i)</?(?:html|head|body|table|tbody|span|b|i|a|font|img|ul|ol|hr|` +
		`strong|em|style|title|meta)\b[^<>]*>`)
)

// stripHTML removes HTML tags and decodes entities. It keeps email addresses in angle brackets.
func stripHTML(text string) string {
	text = lineBreakTags().ReplaceAllString(text, "\n")
	text = otherTags().ReplaceAllString(text, "")
	return strings.ReplaceAll(html.UnescapeString(text), "\u00a0", " ")
}
