package format

import (
	"path/filepath"
	"slices"
)

// A Set has the formats of a host. It never changes, and can be used by many at once.
type Set struct {
	Formats []*Format
	tags    map[string]Lines
}

// NewSet returns the set of these formats.
func NewSet(formats []*Format) *Set {
	s := &Set{Formats: formats, tags: map[string]Lines{}}
	for _, f := range formats {
		for _, p := range f.patterns {
			if p.tag != "" {
				s.tags[p.tag] = append(s.tags[p.tag], p)
			}
		}
	}
	return s
}

// Lines are the patterns for the lines of a program.
type Lines []*pattern

// OfProgram returns the patterns for a program that writes to syslog or the journal. It may be called on a nil Set.
func (s *Set) OfProgram(tag []byte) Lines {
	if s == nil {
		return nil
	}
	return s.tags[string(tag)]
}

// OfLog returns the patterns for a file whose lines begin with a time. With an empty path it returns all of them.
func (s *Set) OfLog(path string) (list Lines) {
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

// Found is what a pattern found in a line. The texts lie in the line.
type Found struct {
	Format  string // its name; also if the line only begins like one of its patterns
	Kind    uint8
	IP      []byte // maybe in brackets; nil: the session tells it
	Session []byte
	Login   []byte
	To      []byte // recipient
	From    []byte // sender
	Escaped bool   // a client's text has an escaped quote
	by      *pattern
}

func (f *Found) put(p place, b []byte) {
	switch p {
	case ip:
		f.IP = b
	case session:
		f.Session = b
	case login:
		f.Login = b
	case recipient:
		f.To = b
	case sender:
		f.From = b
	}
}

// likeness is how many bytes a line must share with a pattern to begin like it.
const likeness = 8

// Read reads a line without its header: what follows the time, or the program's name. The first pattern that fits counts. f.Format is empty if
// the line does not even begin like one.
func (l Lines) Read(b []byte, f *Found) bool {
	like := ""
	for _, p := range l {
		*f = Found{}
		if p.fits(b, f) {
			f.Format, f.Kind, f.by = p.format.Name, p.kind, p
			return true
		}
		if len(p.first) >= likeness && hasBlank(b, p.first) {
			like = p.format.Name
		}
	}
	*f = Found{Format: like}
	return false
}
