package format

import (
	"bytes"
	"slices"
)

// A Match is the result of matching a line against a list of patterns. It can be reused for the next line.
type Match struct {
	fields
	// Format is the name of the matching format. It is also set if the line matches only the start of a pattern.
	Format string
	Kind   uint8
	Step   Step
	// Started reports that the line matches a pattern at least up to the first text that a client controls.
	Started bool

	pattern  *pattern // the pattern that matches
	started  *pattern // the first pattern that sets Started
	conflict *pattern // another pattern that finds a different client in the line
	buf      []byte   // the line without color codes and no-break spaces
}

// NeedsSyslog reports whether the match can be trusted only if the line came through syslog.
func (m *Match) NeedsSyslog() bool { return m.pattern.needsSyslog() }

// MayContinue reports whether the line may have been ended early by a line break that a client supplied.
func (m *Match) MayContinue() bool { return m.pattern.mayContinue() }

// Exclusive is like Patterns.Exclusive for the pattern whose start the line matches.
func (m *Match) Exclusive() Patterns {
	if !m.Started {
		return nil
	}
	return Patterns{m.started}.Exclusive()
}

// IsInimitable reports whether the matched text cannot be part of another line of the same program. That is so if the
// pattern begins with quoted text and the program escapes the quotes that clients send.
func (m *Match) IsInimitable() bool {
	return m.pattern.format.escapes == escapesAll && bytes.Count(m.pattern.prefix, []byte(`"`)) >= 2
}

// minNearMatchLen is the minimum length of a pattern's leading literal text for near matches to be reported. A near
// match is a line that starts with that text but does not match the rest of the pattern.
const minNearMatchLen = 8

// Match reports whether line, without its timestamp or syslog tag, matches any of the patterns, and stores the
// first match in m. If only the start of a pattern matches, it returns false but still sets m.Format.
func (patterns Patterns) Match(line []byte, m *Match) bool {
	*m = Match{buf: m.buf[:0]}
	mayBeTruncated := len(line) > maxUntruncatedLen
	if start, _ := findColorCode(line); start >= 0 {
		m.buf = appendPlain(m.buf, line)
		line = m.buf
	}

	if patterns.match(line, mayBeTruncated, m) {
		return true
	}
	if m.conflict != nil || !bytes.Contains(line, noBreakSpace) {
		return false
	}

	// The line may have been copied from a web page.
	m.buf = AppendWithSpaces(m.buf[:0], line, '\t') // a tab matches a space, but remains distinguishable from one
	if patterns.match(m.buf, mayBeTruncated, m) && !m.mayBeInsideWord(m.buf) {
		return true
	}

	// Discard the values of a match that was rejected.
	m.fields = fields{}
	m.Kind = 0
	m.Step = NoStep
	m.pattern = nil
	return false
}

// match is like Match for a line that needs no more conversions. It tries all patterns, not just up to the first match.
// A line in which two patterns find different clients does not match, because one of them has taken the address from
// text that the client supplied.
func (patterns Patterns) match(line []byte, mayBeTruncated bool, m *Match) bool {
	var first *pattern // the first pattern that matches
	var found fields   // its values

	// A pattern that is matched from the end cannot be applied to a line that may be truncated. Among those whose start
	// matches, undecided is the one whose free text begins first, at the offset undecidedText.
	var undecided *pattern
	undecidedText := 0

	for _, p := range patterns {
		if !hasLiteralPrefix(line, p.prefix) {
			continue
		}
		if len(p.prefix) >= minNearMatchLen {
			m.Format = p.format.Name
		}

		a := attempt{pattern: p, line: line, mayBeTruncated: mayBeTruncated}
		ok := a.run()
		if a.started && !m.Started {
			m.Started = true
			m.started = p
		}

		if !ok {
			if a.failure == failedLength && (undecided == nil || a.start < undecidedText) {
				undecided = p
				undecidedText = a.start
			}
			continue
		}

		if first == nil {
			first = p
			found = a.fields
		} else if found.hasOtherClient(&a.fields) {
			m.conflict = p
		}
	}

	if first == nil {
		return false
	}

	// If the line is really a truncated line of the undecided pattern, the client has chosen everything from
	// undecidedText on. An address or session ID in that part cannot be trusted.
	clientOffset := max(offset(line, found.IP), offset(line, found.Session))
	if undecided != nil && clientOffset >= undecidedText {
		m.conflict = undecided
	}
	if m.conflict != nil {
		return false
	}

	m.fields = found
	m.Format = first.format.Name
	m.Kind = first.kind
	m.Step = first.step
	m.pattern = first
	return true
}

// hasOtherClient reports whether two matches have different addresses or different sessions.
func (f *fields) hasOtherClient(other *fields) bool {
	return differ(f.IP, other.IP) || differ(TrimTransaction(f.Session), TrimTransaction(other.Session))
}

// differ reports whether both values are present and not equal, apart from brackets.
func differ(a, b []byte) bool {
	return a != nil && b != nil && !bytes.Equal(bytes.Trim(a, "[]"), bytes.Trim(b, "[]"))
}

// offset returns the position in line of value, which is a part of line or nil. It returns -1 for nil.
func offset(line, value []byte) int {
	if value == nil {
		return -1
	}
	return cap(line) - cap(value) // both slices extend to the end of the same array
}

// TrimTransaction removes the transaction number, such as ".1", that some programs append to a session ID.
func TrimTransaction(session []byte) []byte {
	numberLen := allowedByteSets[fieldNumber].trailing(session)
	id, hasDot := bytes.CutSuffix(session[:len(session)-numberLen], []byte("."))
	if numberLen == 0 || !hasDot || len(id) == 0 {
		return session
	}
	return id
}

// mayBeInsideWord reports whether a client could have forged the address or session ID with no-break spaces. A value
// such as {word} cannot contain ordinary spaces, but the client could send "bob from 198.51.100.7" with no-break ones.
// In line, tabs have replaced the no-break spaces, so a tab in the same word as the address is suspicious.
func (m *Match) mayBeInsideWord(line []byte) bool {
	isWord := func(s segment) bool { return s.word || s.placeholder == fieldID }
	if bytes.IndexByte(line, ' ') < 0 || !slices.ContainsFunc(m.pattern.segments, isWord) {
		return false
	}

	for _, at := range [...]int{offset(line, m.IP), offset(line, m.Session)} {
		if at < 0 {
			continue
		}

		start := bytes.LastIndexByte(line[:at], ' ') + 1
		word, _, _ := bytes.Cut(line[start:], []byte(" "))
		if bytes.IndexByte(word, '\t') >= 0 {
			return true
		}
	}
	return false
}
