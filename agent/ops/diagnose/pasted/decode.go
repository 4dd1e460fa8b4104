package pasted

import (
	"bytes"
	"encoding/base64"
	"html"
	"io"
	"mime"
	"mime/quotedprintable"
	"strings"
)

// decodePastedText converts pasted text to plain lines. It removes carriage returns, "> " quote prefixes,
// the encodings of MIME, and HTML. It separates email addresses from adjacent words.
func decodePastedText(text string) string {
	text = unquote(plainSpaces.Replace(text))

	// HTML may be inside an encoded part, or around one that was quoted in a ticket.
	if htmlMarkup().MatchString(text) && !quotedPrintableMarker().MatchString(text) {
		text = unquote(stripHTML(text))
	}
	text = encodedWord().ReplaceAllStringFunc(text, decodeWord)
	text = base64Part().ReplaceAllStringFunc(text, decodeBase64Part)

	if quotedPrintableMarker().MatchString(text) {
		text = decodeQuotedPrintable(text)
	}
	if htmlMarkup().MatchString(text) {
		text = unquote(stripHTML(text))
	}
	return mailboxBeforeCJK().ReplaceAllString(text, "$1 $2")
}

// mailboxBeforeCJK captures the domain of an email address, and the Chinese, Japanese or Korean word that follows it
// without a space.
var mailboxBeforeCJK = lazyRegexp(`(@[\w.-]+\.[A-Za-z]{2,})([\p{Han}\p{Hiragana}\p{Katakana}\p{Hangul}])`)

var plainSpaces = strings.NewReplacer("\r\n", "\n", "\r", "\n", "\u00a0", " ", "\u200b", "", "\ufeff", "")

// encodedWord matches an encoded word in a header field (RFC 2047), and the space before the next one.
var encodedWord = lazyRegexp(`(?i)=\?[\w-]+\?[bq]\?[^?\s]*\?=(?:\s+=\?[\w-]+\?[bq]\?[^?\s]*\?=)*`)

// decodeWord decodes adjacent encoded words. Of an unknown charset, it keeps what is valid in UTF-8.
func decodeWord(words string) string {
	decoder := mime.WordDecoder{CharsetReader: func(_ string, r io.Reader) (io.Reader, error) { return r, nil }}
	plain, err := decoder.DecodeHeader(words)
	if err != nil {
		return words
	}
	return strings.ToValidUTF8(plain, "\ufffd")
}

// base64Part captures the rest of the header and the body of a MIME part in base64 (RFC 2045, section 6.8). Quoting
// may have added empty lines.
var base64Part = lazyRegexp(`(?im)^(content-transfer-encoding: *base64 *\n(?:.+\n){0,40}\n+)` +
	`((?:[a-z\d+/]{60,} *\n+|[a-z\d+/]+=* *$\n?)+)`)

// decodeBase64Part decodes the body of a part. It removes a body that is not text.
func decodeBase64Part(part string) string {
	m := base64Part().FindStringSubmatch(part)
	header, body := m[1], m[2]

	// If the body is truncated, plain has the bytes before the error.
	plain, _ := base64.StdEncoding.DecodeString(strings.ReplaceAll(body, " ", ""))
	if bytes.IndexByte(plain, 0) >= 0 {
		return header
	}
	return header + unquote(plainSpaces.Replace(strings.ToValidUTF8(string(plain), "\ufffd"))) + "\n"
}

// quotePrefix matches the prefix that mail clients add to quoted lines, once for each reply.
var quotePrefix = lazyRegexp(`(?m)^(?:[>|] ?)+`)

func unquote(text string) string { return quotePrefix().ReplaceAllString(text, "") }

// quotedPrintableMarker detects text that is still in quoted-printable encoding (RFC 2045, section 6.7): a line ends
// with "=", or an "=" is written as =3D.
var quotedPrintableMarker = lazyRegexp(`(?m)[^\s=]=$|=3D`)

// unencodedValue matches an "=" before an IP address or a lower-case word, as in "ip=192.0.2.7". It only looks like an
// encoded byte.
var unencodedValue = lazyRegexp(`=(\d{1,3}(?:\.\d{1,3}){3}|2[\da-f]{3}:[\da-f]*:|[a-f]{2}[\w-]*[.@][a-z])`)

// decodeQuotedPrintable decodes text in which only some lines may be encoded. An "=" at the end of a line is a soft
// break, which joins the line to the next one.
func decodeQuotedPrintable(text string) string {
	text = unencodedValue().ReplaceAllString(text, "=3D$1")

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

// tagEndExpr matches what follows the name of an HTML tag. It does not match the rest of <p.doe@example.org>.
const tagEndExpr = `(?:[\s/][^<>]*)?>`

var (
	htmlMarkup = lazyRegexp(`(?i)</?(?:p|br|td|tr|div|span|html|b|font|pre)` + tagEndExpr +
		`|&(?:lt|gt|amp|quot|nbsp|#\d+);`)
	lineBreakTags = lazyRegexp(`(?i)</?(?:p|br|td|tr|div|li|pre|h\d)` + tagEndExpr + `\n?`)
	otherTags     = lazyRegexp(`(?i)</?(?:html|head|body|table|tbody|span|b|i|a|font|img|ul|ol|hr|` +
		`strong|em|style|title|meta)` + tagEndExpr)
)

// stripHTML removes HTML tags and decodes entities. It keeps email addresses in angle brackets.
func stripHTML(text string) string {
	text = lineBreakTags().ReplaceAllString(text, "\n")
	text = otherTags().ReplaceAllString(text, "")
	return strings.ReplaceAll(html.UnescapeString(text), "\u00a0", " ")
}
