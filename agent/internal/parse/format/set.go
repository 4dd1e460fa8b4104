package format

import (
	"path/filepath"
	"slices"
)

// A Set holds all formats configured on a host. It is immutable and safe for concurrent use.
type Set struct {
	Formats []*Format
	tags    map[string]Patterns
}

// NewSet returns a Set that contains the given formats.
func NewSet(formats []*Format) *Set {
	s := &Set{Formats: formats, tags: map[string]Patterns{}}
	for _, f := range formats {
		for _, p := range f.patterns {
			if p.tag != "" {
				s.tags[p.tag] = append(s.tags[p.tag], p)
			}
		}
	}
	return s
}

// Patterns is the list of patterns that apply to one program's log lines.
type Patterns []*pattern

// ForTag returns the patterns for a syslog or journal tag. It may be called on a nil Set.
func (s *Set) ForTag(tag []byte) Patterns {
	if s == nil {
		return nil
	}
	return s.tags[string(tag)]
}

// ForLog returns the {time} patterns that apply to the log file at path, or all {time} patterns if path is empty.
func (s *Set) ForLog(path string) (list Patterns) {
	if s == nil {
		return nil
	}
	for _, f := range s.Formats {
		if path != "" && !slices.ContainsFunc(f.Logs, func(l Log) bool { ok, _ := filepath.Match(l.File, path); return ok }) {
			continue
		}
		for _, p := range f.patterns {
			if p.tag == "" {
				list = append(list, p)
			}
		}
	}
	return list
}

// A Match holds the fields that a pattern extracted from a line. The slices point into the line.
type Match struct {
	Format  string // format name; also set if only a pattern's prefix matches
	Kind    uint8
	IP      []byte // may include brackets; nil if Session identifies the client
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

// minNearMatchLen is the minimum length of a pattern's literal prefix for a prefix-only match to be reported.
const minNearMatchLen = 8

// Match matches b, the text after the timestamp or syslog tag, against the patterns. The first matching pattern wins.
// f.Format is empty if b does not even match a pattern's prefix.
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
