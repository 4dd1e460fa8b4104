package complaints

import (
	"bytes"
	"iter"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/internal/lib/received"
)

// findQuotedHeader returns the header that a report quotes in its plain text parts, or nil if there is none. A header
// counts only if it identifies a message, by a Received field with a queue ID or by a Message-ID. several is true if
// the texts identify more than one message.
func findQuotedHeader(texts [][]byte) (found header, several bool) {
	for _, text := range texts {
		for h := range quotedHeaders(text) {
			id := h.get("message-id")
			hop := firstHopWithID(h)
			switch {
			case id == "" && hop == "":
			case slices.ContainsFunc(h, func(f field) bool { return f.name == "message-id" && f.value != id }):
				return h, true
			case found == nil:
				found = h
			case id != found.get("message-id"), id == "" && hop != firstHopWithID(found):
				return found, true
			case hop != "" && firstHopWithID(found) == "": // a summary preceded the full header
				found = h
			}
		}
	}
	return found, false
}

// firstHopWithID returns the first queue ID in the Received fields of h.
func firstHopWithID(h header) string {
	for _, f := range h {
		if f.name == "received" {
			if id := received.Parse(f.value).QueueID; id != "" {
				return id
			}
		}
	}
	return ""
}

// quotedHeaders yields each run of header fields in text. The lines may be indented or quoted with ">". Mail clients
// wrap long lines and drop their indentation, so any line that does not start a field continues the previous one.
func quotedHeaders(text []byte) iter.Seq[header] {
	return func(yield func(header) bool) {
		var run []byte // the current header in its normal form
		var runDepth, runIndent int
		flush := func() bool {
			h, _ := splitMail(run)
			run = run[:0]
			for i, f := range h {
				if end := strings.IndexByte(f.value, '>'); f.name == "message-id" && end > 0 {
					h[i].value = f.value[:end+1] // the report's own text may follow without an empty line
				}
			}
			return h == nil || yield(h)
		}

		for line := range bytes.Lines(text) {
			content, depth, indent := unquote(line)
			isField := startsField(content)
			endsRun := len(content) == 0 || isField && depth != runDepth
			if len(run) > 0 && endsRun && !flush() {
				return
			}

			switch {
			case len(run) == 0 && !(isField && startsHeader(content)):
				continue
			case len(run) == 0:
				runDepth = depth
				runIndent = indent
			case !isField || indent > runIndent:
				run = append(run, ' ')
			}
			run = append(append(run, content...), '\n')
		}
		flush()
	}
}

// unquote returns a line without its quotation marks and surrounding whitespace, the number of marks, and the width of
// the whitespace after them.
func unquote(line []byte) (content []byte, depth, indent int) {
	line = bytes.ReplaceAll(line, []byte("\u00a0"), []byte(" ")) // webmail indents with no-break spaces
	content = bytes.TrimLeft(line, "> \t")

	prefix := line[:len(line)-len(content)]
	depth = bytes.Count(prefix, []byte(">"))
	indent = len(prefix) - bytes.LastIndexByte(prefix, '>') - 1
	return bytes.TrimSpace(content), depth, indent
}

// startsField reports whether line starts with a field name, a colon and whitespace. It is stricter than RFC 5322, so
// that the rest of a wrapped line, such as a time or an IPv6 address, is not mistaken for a field.
func startsField(line []byte) bool {
	name, value, ok := bytes.Cut(line, []byte(":"))
	endsAtSpace := len(value) == 0 || value[0] == ' ' || value[0] == '\t'
	return ok && isFieldName(name) && endsAtSpace
}

// startsHeader reports whether the field in line is one that prose such as "Headers:" cannot be mistaken for.
func startsHeader(line []byte) bool {
	name, _, _ := bytes.Cut(line, []byte(":"))
	return slices.Contains(typicalFields, strings.ToLower(string(name)))
}
