package maillog

import (
	"bytes"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/parse/format"
)

// This file protects the logs that are parsed with user-defined patterns (formats) against forged lines. Text from a
// client can end up at the start of a line in two ways: a logger splits a long line, or the program does not escape a
// line break. The client could then imitate a line about another address, and get that address blocked.

// A splitGuard keeps the remainder of a long line that a logger has split from being attributed to another client. The
// remainder looks like any other line, so the line after a long one counts only if it is about the same client. Forging
// such a line gains nothing, whereas skipping it would let a client hide behind long lines.
type splitGuard struct {
	Active  bool       `json:"active,omitzero"`  // the previous line was long enough to have been split
	Client  netip.Addr `json:"client,omitzero"`  // client of that line; zero if it is unknown
	Program uint64     `json:"program,omitzero"` // hash of its syslog tag; 0 if it has none
}

// admit reports whether a line can be attributed to source, which is zero if the line did not match a pattern. It also
// remembers whether the line is long, for the next call.
func (g *splitGuard) admit(h *header, match *format.Match, source netip.Addr) bool {
	hasSource := source.IsValid()
	isLong := len(h.msg) > maxUntruncatedLen
	if !g.Active && !isLong {
		return hasSource
	}

	var program uint64
	if len(h.tag) > 0 {
		program = hash(0, h.tag)
	}

	// A line that a client cannot imitate is no remainder, even if it follows a long line.
	isGenuine := hasSource && program != 0 && program == g.Program && match.IsInimitable()
	if g.Active && !isGenuine {
		g.Active = isLong // a line can be split more than once
		earnsCredit := Kind(match.Kind) == Delivered || Kind(match.Kind) == AuthSuccess ||
			match.Step == format.AcceptedRecipient
		return hasSource && source == g.Client && !earnsCredit
	}

	*g = splitGuard{Active: isLong, Client: source, Program: program}

	// If no pattern describes a long line, its first address is taken as its client. The client may have supplied that
	// address, so this is not done if a syslog daemon may really have split the line.
	mayBeSplitBySyslog := program != 0 && isSyslogLimit(h.msg)
	if isLong && !match.Started && !mayBeSplitBySyslog {
		g.Client = firstAddr(h.msg[:maxUntruncatedLen])
	}
	return hasSource
}

// isSyslogLimit reports whether msg may have the length at which a syslog daemon splits a message: a multiple of 1024
// bytes, less the header. The original length is unknown if the daemon has escaped control characters.
func isSyslogLimit(msg []byte) bool {
	const unit, longHeader = 1024, 128
	isNearLimit := len(msg) > unit-longHeader && (len(msg)-1)%unit >= maxUntruncatedLen
	return isNearLimit || bytes.ContainsAny(msg, "#^\\")
}

// firstAddr returns the first word of text that is an IP address, with or without a port. It returns the zero Addr if
// there is none.
func firstAddr(text []byte) netip.Addr {
	isSeparator := func(r rune) bool {
		isPartOfWord := r < 0x80 && isAlnum(byte(r)) || r == ':' || r == '.'
		return !isPartOfWord
	}

	for word := range bytes.FieldsFuncSeq(text, isSeparator) {
		if a, ok := parseAddr(word); ok {
			return a
		}

		withoutPort, _, _ := cutLast(word, ":")
		if a, ok := parseAddr(withoutPort); ok {
			return a
		}
	}
	return netip.Addr{}
}

// restrictTo turns off the built-in parsers and all other patterns in this log, unless patterns is nil.
func (s *logStream) restrictTo(patterns format.Patterns) {
	if patterns != nil {
		s.patterns = patterns
		s.outputPatterns = patterns
		s.exclusive = true
	}
}

// An unconfirmedEvent is the event of a line that may continue after a line break; see deferUntilConfirmed.
type unconfirmedEvent struct {
	Key  uint64 `json:"key,omitzero"`  // hash of the event's source and kind; 0 if there is no such event
	Line uint64 `json:"line,omitzero"` // number of the line in its log
}

// confirmedEventSeconds is how long a confirmed event waits for the client's next one.
const confirmedEventSeconds = 7 * 24 * 3600

// deferUntilConfirmed handles an event from a program that does not escape line breaks.
//
// A client can end the line after a forged address. Only the next line shows that, because it is then the remainder and
// does not start like a pattern. If it does start like one, it confirms the event.
//
// Each event is therefore reported only in place of an earlier, confirmed one with the same source and kind. Otherwise
// its kind becomes None. Three failed logins of a client thus yield no event for the first, and one for each of the
// other two.
func (p *formatParser) deferUntilConfirmed(stream *logStream, e *Event) {
	key := p.addrKey(e.Source, uint64(e.Kind))
	stream.Unconfirmed = unconfirmedEvent{Key: key, Line: stream.LineCount}

	if _, ok := p.confirmed.take(key, e.Time); !ok {
		e.Kind = None
	}
}

// confirmPreviousLine records that the current line is not the remainder of the previous one.
func (p *formatParser) confirmPreviousLine(stream *logStream, now time.Time) {
	previous := stream.Unconfirmed
	if previous.Key != 0 && previous.Line+1 == stream.LineCount {
		p.confirmed.put(previous.Key, startingAt(now))
	}
}
