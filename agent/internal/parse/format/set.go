package format

import (
	"path/filepath"
	"slices"
)

// A Set holds all formats configured on a host. It is immutable and safe for concurrent use.
type Set struct {
	Formats       []*Format
	patternsByTag map[string]Patterns
}

// NewSet returns a Set that contains the given formats.
func NewSet(formats []*Format) *Set {
	s := &Set{Formats: formats, patternsByTag: map[string]Patterns{}}
	for _, f := range formats {
		for _, p := range f.patterns {
			if p.syslogTag != "" {
				s.patternsByTag[p.syslogTag] = append(s.patternsByTag[p.syslogTag], p)
			}
		}
	}
	return s
}

// Patterns is the list of patterns that apply to one program's log lines.
type Patterns []*pattern

// HasTag reports whether one of the patterns applies to a syslog tag.
func (l Patterns) HasTag(tag []byte) bool {
	return len(tag) > 0 && slices.ContainsFunc(l, func(p *pattern) bool { return p.syslogTag == string(tag) })
}

// ForTag returns the patterns for a syslog or journal tag. It may be called on a nil Set.
func (s *Set) ForTag(tag []byte) Patterns {
	if s == nil {
		return nil
	}
	return s.patternsByTag[string(tag)]
}

// ForLog returns the patterns that begin with {time} and apply to the log file at path. If path is empty, it returns
// all patterns that begin with {time}.
func (s *Set) ForLog(path string) (list Patterns) {
	if s == nil {
		return nil
	}
	for _, f := range s.Formats {
		if path != "" && !f.reads(path) {
			continue
		}
		for _, p := range f.patterns {
			if p.syslogTag == "" {
				list = append(list, p)
			}
		}
	}
	return list
}

// ForOutput returns the patterns for text that a program wrote without a syslog header, to the file at path or to a
// container's output. These are the patterns, with or without a tag, of the formats that read path and of the shipped
// formats. The shipped patterns are specific enough to identify their program in any log. If path is empty, ForOutput
// returns all patterns.
func (s *Set) ForOutput(path string) (list Patterns) {
	if s == nil {
		return nil
	}
	for _, f := range s.Formats {
		if path == "" || isShippedName(f.Name) || f.reads(path) {
			list = append(list, f.patterns...)
		}
	}
	return list
}

// reads reports whether one of the format's `read` lines selects the file at path.
func (f *Format) reads(path string) bool {
	return slices.ContainsFunc(f.Logs, func(l Log) bool { ok, _ := filepath.Match(l.File, path); return ok })
}

// A Match holds the fields that a pattern extracted from a line. The slices point into the line.
type Match struct {
	// Format is the name of the matching format. It is also set if the line matches only the start of a pattern.
	Format  string
	Kind    uint8
	IP      []byte // client address, possibly in brackets; nil if the line has only a session ID
	Session []byte
	Login   []byte
	To      []byte // recipient address
	From    []byte // sender address
	Escaped bool   // quoted client text contains an escaped quote
	pattern *pattern
}

func (f *Match) setField(p placeholder, b []byte) {
	switch p {
	case fieldIP:
		f.IP = b
	case fieldSession:
		f.Session = b
	case fieldLogin:
		f.Login = b
	case fieldRecipient:
		f.To = b
	case fieldSender:
		f.From = b
	}
}

// minNearMatchLen is the minimum length of a pattern's leading literal text for near matches to be reported. A near
// match is a line that starts with that text but does not match the rest of the pattern.
const minNearMatchLen = 8

// Match reports whether b, the text after the timestamp or syslog tag, matches any of the patterns, and stores the
// first match in f. If only the start of a pattern matches, it returns false but still sets f.Format.
func (l Patterns) Match(b []byte, f *Match) bool {
	nearMatch := ""
	for _, p := range l {
		*f = Match{}
		if p.match(b, f) {
			f.Format, f.Kind, f.pattern = p.format.Name, p.kind, p
			return true
		}
		if len(p.prefix) >= minNearMatchLen && hasLiteralPrefix(b, p.prefix) {
			nearMatch = p.format.Name
		}
	}
	*f = Match{Format: nearMatch}
	return false
}
