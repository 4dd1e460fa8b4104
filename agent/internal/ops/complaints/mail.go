package complaints

import (
	"bytes"
	"encoding/base64"
	"io"
	"mime"
	"mime/multipart"
	"mime/quotedprintable"
	"strings"
)

// Bounds on a mail. What is behind them is ignored. The lines that matter are at the top of a mail, where our own server writes them.
const (
	MaxSize   = 1 << 20 // bytes of a text
	maxHeader = 256 << 10
	maxFields = 1000 // of one header
	maxParts  = 50   // of one text, in all depths
	maxDepth  = 5    // of parts in parts
)

// A field is a line of a header, with the lines that continue it.
type field struct{ name, value string }

type header []field

// get returns the first field with a name, which is in lower case.
func (h header) get(name string) string {
	for _, f := range h {
		if f.name == name {
			return f.value
		}
	}
	return ""
}

// splitMail returns the header and the body of a mail. It skips lines that do not belong into a header, because a spammer could write one to
// make his mail unreadable. So net/mail, which refuses such a header, is not used here.
func splitMail(text []byte) (h header, body []byte) {
	var value []byte // of the last field; it becomes a string once, because a field may have a hundred thousand lines
	end := func() {
		if len(h) > 0 {
			h[len(h)-1].value = string(value)
		}
	}
	defer end()
	rest := text
	for len(rest) > 0 {
		line := rest
		if i := bytes.IndexByte(rest, '\n'); i >= 0 {
			line, rest = rest[:i], rest[i+1:]
		} else {
			rest = nil
		}
		line = bytes.TrimRight(line, "\r")
		if len(line) == 0 {
			return h, rest
		}
		if len(h) > maxFields || len(text)-len(rest) > maxHeader {
			continue
		}
		if line[0] == ' ' || line[0] == '\t' {
			value = append(append(value, ' '), bytes.TrimSpace(line)...)
			continue
		}
		name, first, ok := bytes.Cut(line, []byte(":"))
		if name = bytes.TrimRight(name, " \t"); ok && isFieldName(name) {
			end()
			h, value = append(h, field{name: strings.ToLower(string(name))}), append(value[:0], bytes.TrimSpace(first)...)
		}
	}
	return h, nil
}

// isFieldName says whether a header can have a field with this name (RFC 5322, section 2.2).
func isFieldName(b []byte) bool {
	for _, c := range b {
		if c <= ' ' || c > '~' {
			return false
		}
	}
	return len(b) > 0
}

// clean removes what programs put in front of a mail: a byte order mark, empty lines, and the first line of a mailbox file.
func clean(text []byte) []byte {
	text = bytes.TrimLeft(bytes.TrimPrefix(text, []byte("\xef\xbb\xbf")), "\r\n")
	if bytes.HasPrefix(text, []byte("From ")) || bytes.HasPrefix(text, []byte(">From ")) {
		_, text, _ = bytes.Cut(text, []byte("\n"))
	}
	return text
}

// parts collects what a mail has inside.
type parts struct {
	seen     int
	attached header // of the first mail in it
	report   header // of a feedback report
}

// search looks for a mail and a report in a body. h is the header of the body.
func (p *parts) search(h header, body io.Reader, depth int) {
	if depth > maxDepth || p.seen >= maxParts || p.attached != nil && p.report != nil {
		return
	}
	p.seen++
	kind, params, _ := mime.ParseMediaType(h.get("content-type")) // it returns the type although the parameters are wrong
	switch {
	case strings.HasPrefix(kind, "multipart/") && params["boundary"] != "":
		in := multipart.NewReader(body, params["boundary"])
		for p.seen < maxParts {
			part, err := in.NextRawPart()
			if err != nil {
				return // the rest was cut off, or is no part
			}
			var inner header
			for _, name := range []string{"Content-Type", "Content-Transfer-Encoding", "Content-Disposition"} {
				inner = append(inner, field{strings.ToLower(name), part.Header.Get(name)})
			}
			p.search(inner, part, depth+1)
		}
	case kind == "message/feedback-report":
		if p.report == nil {
			p.report, _ = splitMail(clean(decoded(h, body)))
		}
	case kind == "message/rfc822", kind == "message/global", kind == "text/rfc822-headers", kind == "message/rfc822-headers", isMailFile(h, params):
		if p.attached == nil {
			if inner, _ := splitMail(clean(decoded(h, body))); isMail(inner) {
				p.attached = inner
			}
		}
	}
}

// isMailFile says whether a part is a file that a mail program saved. Outlook attaches mails like that.
func isMailFile(h header, params map[string]string) bool {
	_, more, _ := mime.ParseMediaType(h.get("content-disposition"))
	for _, name := range []string{params["name"], more["filename"]} {
		if strings.HasSuffix(strings.ToLower(name), ".eml") {
			return true
		}
	}
	return false
}

// decoded returns what a part has. If it is damaged, the part in front of the damage is good.
func decoded(h header, body io.Reader) []byte {
	switch strings.ToLower(h.get("content-transfer-encoding")) {
	case "base64":
		body = base64.NewDecoder(base64.StdEncoding, body)
	case "quoted-printable":
		body = quotedprintable.NewReader(body)
	}
	b, _ := io.ReadAll(io.LimitReader(body, MaxSize))
	return b
}

// isMail says whether a header is that of a mail.
func isMail(h header) bool {
	for _, f := range h {
		switch f.name {
		case "received", "from", "message-id", "return-path", "delivered-to":
			return true
		}
	}
	return false
}
