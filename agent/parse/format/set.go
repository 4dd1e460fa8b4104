package format

import (
	"path/filepath"
	"slices"
)

// A Set holds all formats configured on a host, and selects the patterns that apply to a line. A pattern that begins
// with a syslog tag, such as "gateway: ", applies to that program's lines in any log. A pattern that begins with {time}
// applies to the logs that its format names in `read` lines.
//
// A Set is immutable and safe for concurrent use.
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

// Named returns the format with the given name, or nil if there is none.
func (s *Set) Named(name string) *Format {
	for _, f := range s.Formats {
		if f.Name == name {
			return f
		}
	}
	return nil
}

// Patterns is the list of patterns that apply to one program's log lines.
type Patterns []*pattern

// Format returns the format that all the patterns belong to, or nil if there is no such format. It relies on the
// patterns of a format being adjacent.
func (patterns Patterns) Format() *Format {
	if len(patterns) == 0 || patterns[0].format != patterns[len(patterns)-1].format {
		return nil
	}
	return patterns[0].format
}

// HasTag reports whether one of the patterns applies to a syslog tag.
func (patterns Patterns) HasTag(tag []byte) bool {
	return len(tag) > 0 && slices.ContainsFunc(patterns, func(p *pattern) bool { return p.syslogTag == string(tag) })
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
func (s *Set) ForLog(path string) Patterns {
	return s.filter(func(p *pattern) bool {
		return p.syslogTag == "" && (path == "" || p.format.reads(path))
	})
}

// ForOutput returns the patterns for text that a program wrote without a syslog header, to the file at path or to a
// container's output. These are the patterns, with or without a tag, of the formats that read path and of the built-in
// formats. The built-in patterns are specific enough to identify their program in any log. If path is empty, ForOutput
// returns all patterns that do not depend on syslog.
func (s *Set) ForOutput(path string) Patterns {
	return s.filter(func(p *pattern) bool {
		applies := path == "" || IsBuiltIn(p.format.Name) || p.format.reads(path)
		return applies && !p.needsSyslog()
	})
}

// filter returns the patterns for which keep is true. It may be called on a nil Set.
func (s *Set) filter(keep func(*pattern) bool) (list Patterns) {
	if s == nil {
		return nil
	}

	for _, f := range s.Formats {
		for _, p := range f.patterns {
			if keep(p) {
				list = append(list, p)
			}
		}
	}
	return list
}

// reads reports whether one of the format's `read` lines selects the file at path.
func (f *Format) reads(path string) bool {
	return slices.ContainsFunc(f.Logs, func(l Log) bool {
		ok, _ := filepath.Match(l.File, path)
		return ok
	})
}

// needsSyslog reports whether the pattern is safe only because syslog escapes the line breaks in a message.
func (p *pattern) needsSyslog() bool { return p.syslogTag != "" && p.format.escapes == escapesNone }

// mayContinue reports whether the pattern is for a log in which a client can insert line breaks.
func (p *pattern) mayContinue() bool { return p.syslogTag == "" && p.format.escapes == escapesNone }

// Exclusive restricts the patterns for a log in which a client can insert line breaks (`escapes none`). A client can
// imitate the lines of other programs there, so only the patterns of the log's own format may be applied. Exclusive
// returns those, or nil if none of the patterns is for such a log.
func (patterns Patterns) Exclusive() Patterns {
	i := slices.IndexFunc(patterns, (*pattern).mayContinue)
	if i < 0 {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(patterns[i].format.patterns), (*pattern).needsSyslog)
}
