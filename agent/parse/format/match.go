package format

import (
	"bytes"
	"slices"
)

// This file matches one line against one pattern, without backtracking.
//
// Usually the placeholders are matched from left to right. That is not safe if free text, which a client controls,
// comes before the address, as in the pattern
//
//	login failed for {login} from {ip}
//
// A client could log in as "bob from 198.51.100.7" to have that address blocked. In such a pattern, the placeholders
// after the free text are matched backward from the end of the line, and the free text gets what remains in between.
// pattern.go chooses the direction when it parses the pattern, and explains the terms segment and anchor.

// maxUntruncatedLen is the longest message that is assumed not to be truncated. No syslogd truncates a line before 1024
// bytes, including its header (RFC 3164, section 4.1).
const maxUntruncatedLen = 800

// An attempt matches one line against one pattern. Its match methods consume the line from either end, store the values
// of the placeholders in fields, and return false if the line does not match. The last three fields then say why.
type attempt struct {
	fields
	pattern        *pattern
	line           []byte
	mayBeTruncated bool // the line is longer than maxUntruncatedLen
	start, end     int  // the part of the line that is not matched yet
	started        bool // the line matches up to the pattern's first free text

	failure  failure
	segment  int  // index of the segment that failed; -1 for the prefix
	backward bool // that segment was matched from the end of the line
}

// fields holds the values of a pattern's placeholders. The slices are valid until the next match.
type fields struct {
	IP         []byte // client address, possibly in brackets; nil if the line has only a session ID
	Session    []byte
	Login      []byte
	To         []byte // recipient address
	From       []byte // sender address
	Port       []byte
	Recipients []byte // addresses, separated by spaces
	escaped    bool   // quoted client text contains an escaped quote
}

func (f *fields) set(p placeholder, b []byte) {
	switch p {
	case fieldIP:
		f.IP = b
	case fieldSession:
		f.Session = b
	case fieldLogin:
		f.Login = b
	case fieldRecipient:
		f.To = b
	case fieldRecipients:
		f.Recipients = b
	case fieldPort:
		f.Port = b
	case fieldSender:
		f.From = b
	}
}

// A failure is the reason why a line does not match a pattern.
type failure uint8

const (
	failedLiteral   failure = iota // the line lacks literal text of the pattern
	failedValue                    // the line has no valid value for a placeholder
	failedEnd                      // the line continues after the pattern
	failedLength                   // the line may be truncated, so it cannot be matched from its end
	failedBackslash                // the end of a quoted value depends on whether the program escapes backslashes
)

// run reports whether the line matches the pattern.
func (a *attempt) run() bool {
	p := a.pattern
	a.end = len(a.line)
	a.segment = -1

	// Match up to the first free text.
	if !hasLiteralPrefix(a.line, p.prefix) {
		a.failure = failedLiteral
		return false
	}
	a.start = len(p.prefix)
	if !a.matchForward(0, p.firstTextSegment) {
		return false
	}
	a.started = true

	if p.firstBackwardSegment == len(p.segments) { // nothing is matched backward
		if !a.matchForward(p.firstTextSegment, len(p.segments)) {
			return false
		}
		a.failure = failedEnd                          // in case the following check fails
		return len(bytes.TrimLeft(a.rest(), " ")) == 0 // AppendWithoutColor pads long lines
	}

	// The address follows free text, so it is found from the end of the line. The segment before it gets what remains.
	if a.mayBeTruncated {
		a.failure = failedLength
		return false
	}
	if !a.matchBackward() {
		return false
	}
	middle := p.firstBackwardSegment - 1
	return a.matchForward(p.firstTextSegment, middle) && a.matchRest(middle)
}

// rest returns the part of the line that is not matched yet.
func (a *attempt) rest() []byte { return a.line[a.start:a.end] }

// matchForward matches the segments from, ..., to-1 at the start of the rest of the line.
func (a *attempt) matchForward(from, to int) bool {
	for a.segment = from; a.segment < to; a.segment++ {
		seg := &a.pattern.segments[a.segment]
		unmatched := a.rest()

		a.failure = failedValue // scanValue may set a more precise reason
		valueLen := a.scanValue(seg, unmatched)
		isMissing := valueLen == 0 && !seg.placeholder.isText()
		if valueLen < 0 || isMissing {
			return false
		}
		a.set(seg.placeholder, unmatched[:valueLen])
		a.start += valueLen

		if !hasLiteralPrefix(unmatched[valueLen:], seg.suffix) {
			a.failure = failedLiteral
			return false
		}
		a.start += len(seg.suffix)
	}
	return true
}

// matchBackward matches the last segments at the end of the line, and the literal that precedes them.
func (a *attempt) matchBackward() bool {
	p := a.pattern
	a.backward = true
	for a.segment = len(p.segments) - 1; ; a.segment-- {
		seg := &p.segments[a.segment]
		unmatched := a.rest()

		// Consume the literal after the placeholder.
		valueEnd := len(unmatched) - len(seg.suffix)
		if valueEnd < 0 || !hasLiteralPrefix(unmatched[valueEnd:], seg.suffix) {
			a.failure = failedLiteral
			return false
		}
		a.end -= len(seg.suffix)
		if a.segment < p.firstBackwardSegment { // of this segment, only the literal is matched backward
			a.backward = false
			return true
		}

		// Consume the value before that literal.
		valueStart := seg.findStart(unmatched[:valueEnd], p.literalBefore(a.segment))
		isMissing := valueStart == valueEnd && !seg.word
		if valueStart > valueEnd || isMissing {
			a.failure = failedValue
			return false
		}
		a.set(seg.placeholder, unmatched[valueStart:valueEnd])
		a.end -= valueEnd - valueStart
	}
}

// matchRest assigns the text between the matches from both ends of the line to segment i.
func (a *attempt) matchRest(i int) bool {
	seg := &a.pattern.segments[i]
	value := a.rest()
	if len(value) == 0 && !seg.placeholder.isText() {
		a.segment = i
		a.failure = failedValue
		return false
	}

	a.set(seg.placeholder, value)
	return true
}

// scanValue returns the length of the value of seg at the start of b, or -1. For a quoted value, it also records what
// scanQuoted finds.
func (a *attempt) scanValue(seg *segment, b []byte) int {
	switch {
	case seg.placeholder == fieldIP:
		return seg.findAddrEnd(b, a.pattern.segments[a.segment+1:])
	case seg.word: // the start of the suffix may be part of the same word, as in "{word}, "
		return wordLen(b) - wordLen(seg.suffix)
	case seg.endsAtDot():
		return bytes.IndexByte(b[:seg.valueBytes().leading(b)], '.')
	case !seg.isFreeText():
		return seg.valueBytes().leading(b)
	case seg.quoted:
		return a.scanQuoted(seg, b)
	case len(seg.suffix) == 0: // free text at the end of the pattern
		return len(b)
	}
	return indexLiteral(b, seg.suffix)
}

// scanQuoted returns the offset of the quote that ends a quoted value, or len(b) if there is none. It sets a.escaped if
// the value has an escaped quote.
//
// If a program escapes quotes but not backslashes, \\" may be inside the value and \" may end it. Unless the format
// says that backslashes are escaped, scanQuoted sets a.failure and returns -1 if that choice would move the client's
// address.
func (a *attempt) scanQuoted(seg *segment, b []byte) int {
	p := a.pattern
	reliesOnUnknownEscaping := p.needsEscapeSample && p.format.escapes != escapesAll
	rejectAmbiguous := reliesOnUnknownEscaping && slices.ContainsFunc(p.segments[a.segment:], segment.isAnchor)

	n := 0
	for ; n < len(b) && b[n] != '"'; n++ {
		if b[n] != '\\' || n+1 == len(b) {
			continue
		}

		n++ // skip to the escaped byte
		isAmbiguous := rejectAmbiguous && (seg.mayEndAt(b[n:]) || bytes.HasPrefix(b[n:], []byte(`\"`)))
		if isAmbiguous {
			a.failure = failedBackslash
			return -1
		}
		a.escaped = a.escaped || b[n] == '"'
	}
	return n
}

// mayEndAt reports whether b starts with a quote that looks like the end of a value, in this or another kind of line.
func (s *segment) mayEndAt(b []byte) bool {
	isQuoteAndDelimiter := len(b) > 1 && b[0] == '"' && delimiterBytes[b[1]]
	return isQuoteAndDelimiter || hasLiteralPrefix(b, s.suffix)
}

var delimiterBytes = newByteSet(" \t,;:|)]}>")

// findAddrEnd returns the length of the IP address at the start of b, which is not positive if there is none. It takes
// care not to include a literal colon that follows the address, or the text after that colon. The following argument
// holds the segments after s.
func (s *segment) findAddrEnd(b []byte, following []segment) int {
	if len(b) > 0 && b[0] == '[' {
		const maxBracketedLen = 100
		return bytes.IndexByte(b[:min(len(b), maxBracketedLen)], ']') + 1
	}

	n := s.valueBytes().leading(b)
	if len(s.suffix) == 0 || s.suffix[0] != ':' {
		return n
	}

	// An IPv4 address ends at the first colon.
	unmapped := bytes.TrimPrefix(b[:n], []byte("::ffff:"))
	if ipv4, _, found := bytes.Cut(unmapped, []byte(":")); found && bytes.IndexByte(ipv4, '.') >= 0 {
		return n - len(unmapped) + len(ipv4)
	}

	// An IPv6 address may have absorbed the colon and what follows it, as in "2001:db8::1:25" for "{ip}:{number} ".
	if len(s.suffix) == 1 && len(following) > 0 && following[0].isPort() {
		return bytes.LastIndexByte(b[:n], ':')
	}
	absorbed := s.valueBytes().leading(s.suffix)
	if absorbed == len(s.suffix) && len(following) > 0 {
		return -1 // the next value could look like more groups of the IPv6 address
	}
	return n - absorbed
}

// isPort reports whether the segment is a number that ends at a space. After an IPv6 address and a colon, its value is
// therefore the last group.
func (s *segment) isPort() bool {
	isNumber := s.placeholder == fieldNumber || s.placeholder == fieldPort
	return isNumber && bytes.HasPrefix(s.suffix, []byte(" "))
}

// findStart scans backwards from the end of b and returns the offset at which the placeholder's value starts. The
// before argument is the literal text that precedes the placeholder.
func (s *segment) findStart(b, before []byte) int {
	if s.placeholder == fieldIP && len(b) > 0 && b[len(b)-1] == ']' {
		return max(0, bytes.LastIndexByte(b, '['))
	}

	// If the literal before the placeholder ends with bytes that are also valid in the value, such as the colon of
	// "client:" before an IP address, the backward scan consumes them. Exclude them from the value.
	allowed := s.valueBytes()
	return len(b) - allowed.trailing(b) + allowed.trailing(before)
}

// commonLiteralLen returns the number of bytes at the start of b that match literal. A space in literal also matches a
// tab, because tabs become spaces when a log line is copied and pasted into a pattern.
func commonLiteralLen(b, literal []byte) int {
	n := min(len(b), len(literal))
	for i, c := range literal[:n] {
		isTabForSpace := c == ' ' && b[i] == '\t'
		if b[i] != c && !isTabForSpace {
			return i
		}
	}
	return n
}

func hasLiteralPrefix(b, literal []byte) bool { return commonLiteralLen(b, literal) == len(literal) }

// indexLiteral returns the offset of the first occurrence of literal in b, or -1. It visits each offset once.
func indexLiteral(b, literal []byte) int {
	for at := range len(b) - len(literal) + 1 {
		if hasLiteralPrefix(b[at:], literal) {
			return at
		}
	}
	return -1
}
