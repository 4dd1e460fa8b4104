package complaints

import (
	"bytes"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/received"
)

// Some spam reports do not attach the spam, but paste its header into their text:
//
//	We received this from your network:
//
//	> Received: from mx.example.org ([192.0.2.25]) by mail.example.net
//	> with ESMTP id 4A9F0; Mon, 2 Mar 2026 12:00:00 +0000
//	> Message-ID: <1234@example.org>
//
// This file finds such a header and undoes the quoting and the line wrapping.

// findQuotedHeader returns the header that a report quotes in its plain text parts, or nil if there is none. A header
// counts only if it identifies a message, by a Received field with a queue ID or by a Message-ID. several is true if
// the texts identify more than one message.
func findQuotedHeader(texts [][]byte) (found header, several bool) {
	for _, text := range texts {
		for _, h := range quotedHeaders(text) {
			messageID := h.get("message-id")
			queueID := firstQueueID(h)
			isOtherMessageID := func(f field) bool { return f.name == "message-id" && f.value != messageID }

			switch {
			case messageID == "" && queueID == "": // h identifies no message
			case slices.ContainsFunc(h, isOtherMessageID): // several headers have run together
				return h, true
			case found == nil:
				found = h
			case messageID != found.get("message-id"), messageID == "" && queueID != firstQueueID(found):
				return found, true // h and found are from different messages
			case queueID != "" && firstQueueID(found) == "": // a summary preceded the full header
				found = h
			}
		}
	}
	return found, false
}

// firstQueueID returns the first queue ID in the Received fields of h.
func firstQueueID(h header) string {
	for _, f := range h {
		if f.name == "received" {
			if id := received.Parse(f.value).QueueID; id != "" {
				return id
			}
		}
	}
	return ""
}

// quotedHeaders returns each run of header fields in text. The lines may be indented or quoted with ">". Mail clients
// wrap long lines and drop their indentation, so any line that does not start a field continues the previous one.
func quotedHeaders(text []byte) (headers []header) {
	var run []byte              // the current header, unquoted and with its continuation lines indented
	var runDepth, runIndent int // quoting depth and indentation of the run's first line

	for line := range bytes.Lines(text) {
		content, depth, indent := unquote(line)
		isField := startsField(content)

		// A header ends at an empty line, or at a field that is quoted to a different depth.
		endsRun := len(content) == 0 || isField && depth != runDepth
		if len(run) > 0 && endsRun {
			headers = append(headers, parseRun(run))
			run = run[:0]
		}

		if len(run) == 0 {
			if !isField || !startsHeader(content) {
				continue // prose between headers
			}
			runDepth = depth
			runIndent = indent
		}
		if !isField || indent > runIndent { // a continuation line
			run = append(run, ' ')
		}
		run = append(run, content...)
		run = append(run, '\n')
	}

	if len(run) > 0 {
		headers = append(headers, parseRun(run))
	}
	return headers
}

// parseRun parses an unquoted header. It cuts each Message-ID off after its ">", because the report's own text may
// follow without an empty line.
func parseRun(run []byte) header {
	h, _ := splitMail(run)
	for i, f := range h {
		if end := strings.IndexByte(f.value, '>'); f.name == "message-id" && end > 0 {
			h[i].value = f.value[:end+1]
		}
	}
	return h
}

// unquote returns a line without its leading ">" marks and surrounding whitespace. depth is the number of marks, and
// indent is the width of the whitespace after the last one.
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

// startsHeader reports whether the field in line can start a quoted header. Only typical fields can, because prose such
// as "Headers:" looks like a field too.
func startsHeader(line []byte) bool {
	name, _, _ := bytes.Cut(line, []byte(":"))
	return slices.Contains(typicalFields, strings.ToLower(string(name)))
}
