package maillog

import (
	"bytes"
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/parse/format"
)

// This file parses the headers that syslog has not written: the timestamp in a program's own log file, and the header
// of a container's output. It also removes the color codes and no-break spaces that hide a header.

// parseCustomHeader parses the timestamp of a line in a program's own log file and attaches the patterns to h. It
// returns false if the line does not start with a timestamp.
func (p *headerParser) parseCustomHeader(text []byte, patterns format.Patterns, h *header) bool {
	text = h.trimLineEnd(p.removeColor(text))
	n := p.scanTimestamp(text, h)
	msg, ok := cutAnyPrefix(text[n:], " ", ": ")
	if n == 0 || !ok || len(msg) == 0 {
		return false
	}

	h.ownLogOf = Format
	h.patterns = patterns
	h.msg = msg
	h.repeatCount = 1
	return true
}

// removeColor returns line without its color codes. The result is valid until the next call.
func (p *headerParser) removeColor(line []byte) []byte {
	if !format.HasColor(line) || hasColorInEximAddress(line) {
		return line
	}
	p.colorlessBuf = format.AppendWithoutColor(p.colorlessBuf[:0], bytes.TrimRight(line, "\r\n"))
	return p.colorlessBuf
}

// replaceNoBreakSpaces returns line with ordinary spaces if its timestamp contains or ends at a no-break space, as in
// text copied from a web page. Otherwise it returns nil. A client has no influence on that part of a line.
func (p *headerParser) replaceNoBreakSpaces(line []byte) []byte {
	const noBreakSpace = "\u00a0"
	spaceOffset := index(truncate(line, maxTimestampLen+len("[]:"+noBreakSpace)), noBreakSpace)
	if spaceOffset < 0 || len(line) > maxUntruncatedLen { // the replacement would make a truncated line look complete
		return nil
	}

	p.spacedBuf = format.AppendWithSpaces(p.spacedBuf[:0], line, ' ')
	timestampLen := p.scanTimestamp(p.spacedBuf, &header{})
	if timestampLen == 0 {
		return nil
	}

	followsColon := spaceOffset == timestampLen+1 && line[timestampLen] == ':'
	if spaceOffset > timestampLen && !followsColon {
		return nil
	}
	return p.spacedBuf
}

// scanTimestamp stores the optionally bracketed timestamp at the start of b in h. It returns its length, or 0 if there
// is none.
func (p *headerParser) scanTimestamp(b []byte, h *header) int {
	inner, isBracketed := cutPrefix(b, "[")
	n := p.scanBareTimestamp(inner, h)
	if !isBracketed {
		return n
	}

	if n == 0 || !hasPrefix(inner[n:], "]") {
		return 0
	}
	return n + len("[]")
}

// scanBareTimestamp parses "Mmm dd HH:MM:SS", or a date and time with an optional fraction and zone. The date may be
// 2026-03-02, 2026/03/02, 02/Mar/2026 or 02-Mar-2026. A T, a space or a colon separates it from the time.
func (p *headerParser) scanBareTimestamp(text []byte, h *header) int {
	if len(text) > len(time.Stamp) && parseMonth(text) != noMonth && matchesLayout(text, "?????? 00:00:00") {
		h.timestampKind = timestampBSD
		h.timestamp = text[:len(time.Stamp)]
		return len(time.Stamp)
	}

	// Convert the date to the layout 2026-03-02.
	var rest []byte
	iso := p.timestampBuf[:0]
	switch {
	case matchesLayout(text, "0000-00-00"), matchesLayout(text, "0000/00/00"):
		iso = append(iso, text[:len(time.DateOnly)]...)
		iso[4], iso[7] = '-', '-'
		rest = text[len(time.DateOnly):]
	case matchesLayout(text, "00/aaa/0000"), matchesLayout(text, "00-aaa-0000"):
		day, month, year := text[:2], parseMonth(text[3:]), text[7:11]
		iso = fmt.Appendf(iso, "%s-%02d-%s", year, int(month), day)
		rest = text[len("02/Mar/2026"):]
	}

	// Copy the time and its fraction. Java and Python use a decimal comma.
	rest, ok := cutAnyPrefix(rest, "T", " ", ":")
	if !ok || len(rest) < len(time.TimeOnly) {
		return 0
	}
	iso = append(iso, 'T')
	iso = append(iso, rest[:len(time.TimeOnly)]...)

	isFractionByte := func(c byte) bool { return c == '.' || c == ',' || isDigit(c) }
	fraction, rest := cutLeading(rest[len(time.TimeOnly):], isFractionByte, len(".999999999"))
	for _, c := range fraction {
		if c == ',' {
			c = '.'
		}
		iso = append(iso, c)
	}

	// Copy the zone.
	zoneLen := timeZoneLen(rest)
	switch {
	case zoneLen > 0:
		iso = append(iso, trimPrefix(rest[:zoneLen], " ")...)
	case hasPrefix(rest, " UTC"):
		zoneLen = len(" UTC")
		iso = append(iso, 'Z')
	case matchesLayout(rest, "??0000]"): // the zone ends a bracketed timestamp
		zoneLen = len(" +0000")
		iso = append(iso, rest[1:zoneLen]...)
	}

	h.timestampKind = timestampISO
	h.timestamp = iso
	return len(text) - len(rest) + zoneLen
}

// hasContainerHeader reports whether a line begins with "YYYY-MM-DDTHH:MM:SS.ffffffZ localhost NAME: ". Package record
// adds this header to container output that has no timestamp. NAME need not be the tag that a format expects, because
// the operator names the container. Lines from the journal have the same timestamp, but also a PID.
func hasContainerHeader(line []byte) bool {
	const timestampLen = len("YYYY-MM-DDTHH:MM:SS.ffffff")
	if len(line) <= timestampLen {
		return false
	}

	b, ok := cutPrefix(line[timestampLen:], "Z localhost ")
	name := firstWord(b)
	return ok && hasSuffix(name, ":") && !hasSuffix(name, "]:")
}
