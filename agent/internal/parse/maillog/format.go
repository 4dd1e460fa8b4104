package maillog

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// formats reads the lines of programs that have no reader here, by the patterns of package format.
type formats struct {
	*shared
	set      *format.Set
	sessions pending // what the program calls a session -> client
	found    format.Found
	all      format.Lines      // {time} patterns of all formats, for a log that is said to have one of them
	misfits  map[string][2]int // by format: lines that begin like a pattern and do not fit, and events
}

// FormatKinds are the kinds of event that a format may have, and their numbers for package format.
func FormatKinds(name string) (number uint8, ok bool) {
	k, ok := ParseKind(name)
	return uint8(k), ok && k > None && k < Trap
}

// ownForm reads the line of a program that writes a log of its own, by one of these patterns. It is false if there is no time in front.
func (r *headers) ownForm(b []byte, lines format.Lines, h *header) bool {
	if b = h.trim(b); len(b) == 0 {
		return false
	}
	n := r.anyStamp(b, h)
	if n == 0 || n >= len(b)-1 || b[n] != ' ' {
		return false
	}
	h.mta, h.lines, h.msg, h.count = Format, lines, b[n+1:], 1
	return true
}

// anyStamp reads the time that a line begins with, and returns how long it is; 0 if there is none. It may be in brackets.
func (r *headers) anyStamp(b []byte, h *header) int {
	if b[0] != '[' {
		return r.plainStamp(b, h)
	}
	n := r.plainStamp(b[1:], h)
	if n == 0 || n+1 >= len(b) || b[n+1] != ']' {
		return 0
	}
	return n + 2
}

// plainStamp reads "Mmm dd HH:MM:SS", or a date and a time with a fraction and a zone. The date may be 2026-03-02, 2026/03/02, 02/Mar/2026 or
// 02-Mar-2026. Between the two stands a T, a blank or a colon.
func (r *headers) plainStamp(b []byte, h *header) int {
	if len(b) > 15 && monthOf(b) != 0 && shaped(b[6:], " 00:00:00") {
		h.kind, h.stamp = stampBSD, b[:15]
		return 15
	}
	s, n := r.record.stamp[:0], 10
	switch {
	case shaped(b, "0000-00-00"), shaped(b, "0000/00/00"):
		s = append(s, b[:10]...)
	case shaped(b, "00/aaa/0000"), shaped(b, "00-aaa-0000"):
		month := monthOf(b[3:])
		s, n = append(s, b[7], b[8], b[9], b[10], '-', '0'+byte(month/10), '0'+byte(month%10), '-', b[0], b[1]), 11
	default:
		return 0
	}
	if len(b) < n+9 || b[n] != 'T' && b[n] != ' ' && b[n] != ':' {
		return 0
	}
	s[4], s[7] = '-', '-'
	s = append(append(s, 'T'), b[n+1:n+9]...)
	n += 9
	for ; n < len(b) && len(s) < 26 && (b[n] == '.' || b[n] == ',' || isDigit(b[n])); n++ { // Java and Python write a comma
		s = append(s, b[n])
		if b[n] == ',' {
			s[len(s)-1] = '.'
		}
	}
	if zone := zoneLen(b[n:]); zone > 0 {
		s, n = append(s, bytes.TrimPrefix(b[n:n+zone], []byte(" "))...), n+zone
	} else if has(b[n:], " UTC") {
		s, n = append(s, 'Z'), n+len(" UTC")
	} else if len(b) > n+6 && b[n+6] == ']' && shaped(b[n+2:], "0000") { // [... +0000]
		s, n = append(s, b[n+1:n+6]...), n+6
	}
	h.kind, h.stamp = stampISO, s
	return n
}

// parse makes an event of a line.
func (p *formats) parse(h *header, s *stream, e *Event) bool {
	// Loggers tear a long line in two, and the second half is a client's text.
	if torn := s.torn; torn {
		s.torn = len(h.msg) > whole
		return false
	}
	s.torn = len(h.msg) > whole
	f := &p.found
	if !h.lines.Read(h.msg, f) {
		if f.Format != "" && !s.torn { // the end of a long line is not read
			p.note(f.Format, 0)
		}
		return false
	}
	var key uint64
	if f.Session != nil {
		key = p.queueKey(f.Session)
	}
	if f.IP != nil {
		a, ok := sessionAddr(f.IP)
		if !ok {
			p.note(f.Format, 0)
			return false
		}
		e.Source = a
		if key != 0 {
			p.sessions.add(key, a, e.Time.Unix(), false)
		}
	} else if w := p.sessions.look(key, e.Time.Unix()); w != nil {
		e.Source = w.source()
	} else {
		return false // the beginning of the session was not seen
	}
	p.note(f.Format, 1)
	e.Kind = Kind(f.Kind)
	p.details(f, e)
	return e.Kind != None
}

// details notes whom an event is about.
func (p *formats) details(f *format.Found, e *Event) {
	from, to := bare(f.From), bare(f.To)
	answers := f.From != nil && automatic(from)
	switch e.Kind {
	case AuthFailure, AuthSuccess:
		if len(f.Login) > 0 {
			p.setLogin(f.Login, e)
		}
		return
	case UnknownRecipient:
		e.User, e.Automatic = p.recipientHash(to), answers
	case RelayDenied:
		if len(to) > 0 {
			e.User = p.relayedHash(to, lastAt(to))
		}
	case Delivered:
		e.User = p.senderHash(from)
	}
	if !answers && len(to) > 0 && p.traps.match(to) {
		e.Kind, e.User = Trap, 0
	}
}

func (p *formats) note(name string, event int) {
	n := p.misfits[name]
	n[event]++
	p.misfits[name] = n
}

// misfitLeast is how many lines must begin like a pattern and not fit before anybody is told.
const misfitLeast = 20

// Misfits names the formats of which most lines do not fit, although they begin like its patterns. The program may have another version.
func (p *Parser) Misfits() (names []string) {
	for name, n := range p.formats.misfits {
		if n[0] >= misfitLeast && n[0] > n[1] {
			names = append(names, name)
		}
	}
	return slices.Sorted(slices.Values(names))
}

// ReadFormat reads the text of a format's file and tries its samples. With faults the format is of no use.
func ReadFormat(name, text string) (*format.Format, []*format.Fault) {
	f, faults := format.Read(name, text, FormatKinds)
	if len(faults) > 0 {
		return f, faults
	}
	fault := func(line int, help, text string, a ...any) {
		faults = append(faults, &format.Fault{Line: line, Text: fmt.Sprintf(text, a...), Hint: help})
	}
	for _, tag := range f.Tags() {
		if m := mtaOf([]byte(tag)); m != Auto {
			fault(1, "formats are for programs that mxshield does not know", "the lines of %s are read already", tag)
		}
	}
	p := New(Options{Formats: format.NewSet([]*format.Format{f}), MTA: Format})
	var tried []format.Found
	ref := time.Now()
	for _, s := range f.Samples {
		var e Event
		p.formats.found = format.Found{}
		got := "none"
		if p.Parse([]byte(s.Line), ref, &e) {
			got = e.Kind.String() + " " + e.Source.String()
		}
		tried = append(tried, p.formats.found)
		switch {
		case s.Means == "":
			fault(s.Number, "if that is right, write on the next line:  \t= "+got, "this is neither a pattern nor a sample with its meaning; as a sample it means %s", got)
		case s.Means != got:
			fault(s.Number, "correct the pattern, or what stands below the sample", "the sample means %s, and %s stands below it", got, s.Means)
		}
	}
	if len(faults) == 0 {
		faults = f.Untried(tried)
	}
	return f, faults
}

// ownLog returns the patterns for the log of an input, if it is one that a program writes itself.
func (p *Parser) ownLog(input string, mta MTA) format.Lines {
	if lines := p.formats.set.OfLog(strings.TrimPrefix(input, "file:")); lines != nil || mta != Format {
		return lines
	}
	return p.formats.all
}
