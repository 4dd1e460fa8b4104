package maillog

import (
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// ReadFormat parses the text of a format file and verifies its samples. The format must not be used if any errors are
// returned.
func ReadFormat(name, text string) (*format.Format, []*format.LineError) {
	f, errs := format.Read(name, text, FormatKindNumber)
	if len(errs) > 0 {
		return f, errs
	}
	addError := func(line int, help, text string, a ...any) {
		errs = append(errs, &format.LineError{Line: line, Text: fmt.Sprintf(text, a...), Hint: help})
	}
	for _, tag := range f.Tags() {
		if m := mtaForTag([]byte(tag)); m != Auto {
			addError(1, "define formats only for programs that have no built-in parser", "%s logs are already handled by a built-in parser", tag)
		}
	}
	p := New(Options{Formats: format.NewSet([]*format.Format{f}), MTA: Format})
	p.formats.isSample = true
	var matches []format.Match
	ref := time.Now()
	for _, s := range f.Samples {
		var e Event
		p.formats.match = format.Match{}
		got := "none"
		if p.Parse([]byte(s.Line), ref, &e) {
			got = e.Kind.String() + " " + e.Source.String()
		}
		matches = append(matches, p.formats.match)
		switch {
		case s.Want == "":
			addError(s.Number, "if that is correct, add this as the next line:  \t= "+got, "this line is neither a pattern nor a sample with an expected result; as a sample, it parses as %s", got)
		case s.Want == "none" && s.Indented: // the indentation may be part of the log line, which then is no event
		case s.Want != got:
			addError(s.Number, "correct the pattern or the expected result below the sample", "the sample parses as %s, but the expected result is %s: %s", got, s.Want, p.explainSample(f, []byte(s.Line), got != "none"))
		}
	}
	if len(errs) == 0 {
		errs = f.CheckCoverage(matches)
	}
	return f, errs
}

// explainSample returns the reason for the result of line, the sample of f that was parsed last.
func (p *Parser) explainSample(f *format.Format, line []byte, isEvent bool) string {
	set := p.formats.formatSet
	tags := f.Tags()
	h := header{readTime: time.Now()}
	own := h
	hasTag := p.headers.parse(line, &h) && len(h.tag) > 0
	switch patterns := set.ForTag(h.tag); {
	case patterns != nil:
		h.patterns = patterns
	case hasTag && len(tags) > 0 && set.ForLog("") == nil && len(h.pid) > 0:
		return fmt.Sprintf("it is from the program %#q, but the patterns are for %s", h.tag, strings.Join(tags, ", "))
	case p.headers.parseCustomHeader(line, p.streams.current.patterns, &own):
		h = own
	case len(tags) > 0:
		return fmt.Sprintf("it does not start with a timestamp or a syslog header such as `Mar  2 10:00:00 mx1 %s[7]: `", tags[0])
	default:
		return "it does not start with a supported timestamp, such as `2026-03-02 10:00:00` or `[02/Mar/2026:10:00:00 +0100]`"
	}
	why := h.patterns.Explain(h.msg)
	var m format.Match
	if isEvent || !h.patterns.Match(h.msg, &m) {
		return why
	}
	_, validAddr := parseMaybeBracketedAddr(m.IP)
	at, validTime := p.headers.timestamps.parse(&h)
	switch {
	case !validTime:
		return why + ", but its timestamp is invalid"
	case m.IP != nil && !validAddr:
		return fmt.Sprintf("%s, but %#q is not a valid client address", why, m.IP)
	case m.IP == nil && !p.formats.findSource(&m, at.Unix()).IsValid():
		return fmt.Sprintf("%s, but no earlier sample links the session %#q to an IP address", why, m.Session)
	case m.NeedsSyslog() && len(h.pid) == 0:
		return why + ", but `escapes none` requires a syslog header with a process ID"
	}
	return why
}
