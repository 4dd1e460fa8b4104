package complaints

import (
	"bytes"
	"encoding/base64"
	"io"
	"mime"
	"mime/multipart"
	"mime/quotedprintable"
	"slices"
	"strings"
)

// This file splits a submitted complaint into header fields and MIME parts. A complaint may be the spam itself, or a
// report that carries the spam as an attachment or quotes it. Spammers write most of this input, so the parser skips
// what is malformed instead of failing.

// These constants limit how much of a message is parsed; the rest is ignored. That is safe because the relevant fields
// are at the top of a message, where the local MTA adds them.
const (
	MaxSize       = 1 << 20 // maximum size of the input in bytes
	maxHeaderSize = 256 << 10
	maxFields     = 1000 // maximum number of fields per header
	maxMIMEParts  = 50   // maximum number of MIME parts per input, at all depths
	maxMIMEDepth  = 5    // maximum nesting depth of MIME parts
)

// A field is a header field, with its name in lower case and its continuation lines unfolded.
type field struct{ name, value string }

type header []field

// get returns the value of the first field with the given name, which must be in lower case, or "" if there is none.
func (h header) get(name string) string {
	for _, f := range h {
		if f.name == name {
			return f.value
		}
	}
	return ""
}

// splitMail splits a message into its header and body. It skips malformed header lines, because a spammer could add one
// to make the message unparsable. net/mail rejects such headers and is therefore not used.
func splitMail(text []byte) (h header, body []byte) {
	// The value buffer accumulates the value of the current header field. It is converted to a string only once,
	// because a field may have a hundred thousand continuation lines.
	var value []byte
	finishField := func() {
		if len(h) > 0 {
			h[len(h)-1].value = string(value)
		}
	}

	rest := text
	for len(rest) > 0 {
		var line []byte
		line, rest, _ = bytes.Cut(rest, []byte("\n"))
		line = bytes.TrimRight(line, "\r")
		if len(line) == 0 {
			break
		}

		if len(h) > maxFields || len(text)-len(rest) > maxHeaderSize {
			continue // only look for the end of the header
		}

		if line[0] == ' ' || line[0] == '\t' { // a continuation line
			value = append(value, ' ')
			value = append(value, bytes.TrimSpace(line)...)
			continue
		}

		name, valueStart, ok := bytes.Cut(line, []byte(":"))
		name = bytes.TrimRight(name, " \t")
		if ok && isFieldName(name) {
			finishField()
			h = append(h, field{name: strings.ToLower(string(name))})
			value = append(value[:0], bytes.TrimSpace(valueStart)...)
		}
	}

	finishField()
	return h, rest
}

// isFieldName reports whether b is a valid header field name (RFC 5322, section 2.2).
func isFieldName(b []byte) bool {
	return len(b) > 0 && !slices.ContainsFunc(b, func(c byte) bool { return c <= ' ' || c > '~' })
}

// trimPreamble removes what programs put before a message: a byte order mark, empty lines and the mbox "From " line.
func trimPreamble(text []byte) []byte {
	text = bytes.TrimLeft(bytes.TrimPrefix(text, []byte("\ufeff")), "\r\n")
	if bytes.HasPrefix(text, []byte("From ")) || bytes.HasPrefix(text, []byte(">From ")) {
		_, text, _ = bytes.Cut(text, []byte("\n"))
	}
	return text
}

// mimeParts collects the relevant MIME parts of a message.
type mimeParts struct {
	partCount      int      // number of parts visited so far
	attachedHeader header   // header of the first attached message
	feedbackFields header   // fields of the message/feedback-report part
	texts          [][]byte // decoded plain text parts
}

// collectParts walks a MIME body and fills in p. It stops once it has found both an attached message and a feedback
// report (RFC 5965). h is the header that belongs to body.
func (p *mimeParts) collectParts(h header, body io.Reader, depth int) {
	hasBoth := p.attachedHeader != nil && p.feedbackFields != nil
	if hasBoth || depth > maxMIMEDepth || p.partCount >= maxMIMEParts {
		return
	}

	p.partCount++

	// The type is returned even if the parameters are invalid.
	mediaType, params, _ := mime.ParseMediaType(h.get("content-type"))
	switch {
	case strings.HasPrefix(mediaType, "multipart/") && params["boundary"] != "":
		p.collectMultipart(multipart.NewReader(body, params["boundary"]), depth)
	case mediaType == "message/feedback-report":
		if p.feedbackFields == nil {
			p.feedbackFields = embeddedHeader(h, body)
		}
	case slices.Contains(messageTypes, mediaType), isMailFile(h, params):
		if p.attachedHeader != nil {
			return
		}
		if inner := embeddedHeader(h, body); isMail(inner) {
			p.attachedHeader = inner
		}
	case mediaType == "text/plain", mediaType == "":
		p.texts = append(p.texts, decodeBody(h, body))
	}
}

// embeddedHeader returns the header fields with which the body of a part begins. h is the part's own header.
func embeddedHeader(h header, body io.Reader) header {
	text := decodeBody(h, body)
	inner, _ := splitMail(trimPreamble(text))
	return inner
}

// messageTypes lists the media types of an attached message or its header.
var messageTypes = []string{"message/rfc822", "message/global", "text/rfc822-headers", "message/rfc822-headers"}

// collectMultipart calls collectParts for each part of a multipart body at the given depth.
func (p *mimeParts) collectMultipart(parts *multipart.Reader, depth int) {
	for p.partCount < maxMIMEParts {
		part, err := parts.NextRawPart()
		if err != nil {
			return // the remaining input is truncated or malformed
		}

		var h header
		for _, name := range []string{"Content-Type", "Content-Transfer-Encoding", "Content-Disposition"} {
			h = append(h, field{strings.ToLower(name), part.Header.Get(name)})
		}
		p.collectParts(h, part, depth+1)
	}
}

// isMailFile reports whether a part is an .eml file. Outlook attaches messages in this form. typeParams are the
// parameters of the part's Content-Type field.
func isMailFile(h header, typeParams map[string]string) bool {
	_, disposition, _ := mime.ParseMediaType(h.get("content-disposition"))
	isEML := func(name string) bool { return strings.HasSuffix(strings.ToLower(name), ".eml") }
	return isEML(typeParams["name"]) || isEML(disposition["filename"])
}

// decodeBody undoes a part's transfer encoding. If the part is damaged, it returns the content before the damage.
func decodeBody(h header, body io.Reader) []byte {
	switch strings.ToLower(h.get("content-transfer-encoding")) {
	case "base64":
		body = base64.NewDecoder(base64.StdEncoding, body)
	case "quoted-printable":
		body = quotedprintable.NewReader(body)
	}
	b, _ := io.ReadAll(io.LimitReader(body, MaxSize))
	return b
}

// typicalFields lists the fields by which the header of a message is recognized. Prose such as "Headers:" is not
// mistaken for one of them.
var typicalFields = []string{"received", "from", "message-id", "return-path", "delivered-to"}

// isMail reports whether h looks like the header of an email message.
func isMail(h header) bool {
	return slices.ContainsFunc(h, func(f field) bool { return slices.Contains(typicalFields, f.name) })
}
