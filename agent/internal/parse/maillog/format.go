package maillog

import (
	"bytes"
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// formatParser uses the patterns of package format to parse the lines of programs that have no built-in parser.
type formatParser struct {
	*commonState
	formatSet *format.Set
	sessions  pendingTable // maps the program's session ID to the client
	confirmed pendingTable // see deferUntilConfirmed
	match     format.Match
	isSample  bool // the lines are the samples of a format file

	matchCounts map[string]*matchCount // by the name of the format
}

// A matchCount holds the numbers of lines that have matched the patterns of a format.
type matchCount struct {
	partial int // only the start of a pattern matched
	full    int
}

// FormatKindNumber returns the numeric value of the named event kind, and whether a format file may use that kind. It
// has the signature of format.KindLookup.
func FormatKindNumber(name string) (number uint8, ok bool) {
	k, ok := ParseKind(name)
	return uint8(k), ok && k.Has(InFormats)
}

// parseCustomHeader parses the timestamp of a line in a program's own log file and attaches the patterns to h. It
// returns false if the line does not start with a timestamp.
func (r *headerParser) parseCustomHeader(b []byte, patterns format.Patterns, h *header) bool {
	b = h.trimLineEnd(r.removeColor(b))
	n := r.scanTimestamp(b, h)
	msg, ok := cutAnyPrefix(b[n:], " ", ": ")
	if n == 0 || !ok || len(msg) == 0 {
		return false
	}

	h.mta = Format
	h.patterns = patterns
	h.msg = msg
	h.repeatCount = 1
	return true
}

// removeColor returns line without its color codes. The result is valid until the next call.
func (r *headerParser) removeColor(line []byte) []byte {
	if !format.HasColor(line) {
		return line
	}
	r.colorlessBuf = format.AppendWithoutColor(r.colorlessBuf[:0], bytes.TrimRight(line, "\r\n"))
	return r.colorlessBuf
}

// replaceNoBreakSpaces returns line with ordinary spaces if its timestamp contains or ends at a no-break space, as in
// text copied from a web page. Otherwise it returns nil. A client has no influence on that part of a line.
func (r *headerParser) replaceNoBreakSpaces(line []byte) []byte {
	i := index(truncate(line, maxTimestampLen+len("[]:\u00a0")), "\u00a0")
	if i < 0 || len(line) > maxUntruncatedLen { // the replacement would make a truncated line look complete
		return nil
	}

	r.spacedBuf = format.AppendWithSpaces(r.spacedBuf[:0], line, ' ')
	n := r.scanTimestamp(r.spacedBuf, &header{})
	if n == 0 {
		return nil
	}

	followsColon := i == n+1 && line[n] == ':'
	if i > n && !followsColon {
		return nil
	}
	return r.spacedBuf
}

// scanTimestamp parses the optionally bracketed timestamp at the start of b and returns its length, or 0 if there is
// none.
func (r *headerParser) scanTimestamp(b []byte, h *header) int {
	inner, isBracketed := cutPrefix(b, "[")
	n := r.scanBareTimestamp(inner, h)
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
func (r *headerParser) scanBareTimestamp(b []byte, h *header) int {
	if len(b) > len(time.Stamp) && parseMonth(b) != 0 && matchesLayout(b, "?????? 00:00:00") {
		h.timestampKind = timestampBSD
		h.timestamp = b[:len(time.Stamp)]
		return len(time.Stamp)
	}

	// Convert the date to the layout 2026-03-02.
	var rest []byte
	iso := r.timestampBuf[:0]
	switch {
	case matchesLayout(b, "0000-00-00"), matchesLayout(b, "0000/00/00"):
		iso = append(iso, b[:len(time.DateOnly)]...)
		iso[4], iso[7] = '-', '-'
		rest = b[len(time.DateOnly):]
	case matchesLayout(b, "00/aaa/0000"), matchesLayout(b, "00-aaa-0000"):
		iso = fmt.Appendf(iso, "%s-%02d-%s", b[7:11], int(parseMonth(b[3:])), b[:2])
		rest = b[len("02/Mar/2026"):]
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
	return len(b) - len(rest) + zoneLen
}

// parse matches a line against the user-defined patterns and fills e.
func (p *formatParser) parse(h *header, stream *logStream, e *Event) bool {
	match := &p.match
	now := e.Time.Unix()

	var source netip.Addr
	isMatch := h.patterns.Match(h.msg, match) && (len(h.pid) > 0 || !match.NeedsSyslog())
	if isMatch {
		source = p.findSource(match, now)
	} else if match.Format != "" && len(h.msg) <= maxUntruncatedLen {
		// A long line may be truncated, so it does not show that the format is wrong.
		p.countsOf(match.Format).partial++
	}

	if match.Started && !p.isSample {
		if !stream.exclusive {
			stream.restrictTo(match.Exclusive())
		}
		p.confirmPreviousLine(stream, now)
	}
	if !stream.split.admit(h, match, source) {
		return false
	}

	if match.IP != nil && match.Session != nil {
		p.sessions.add(p.queueKey(match.Session), source, now)
	}
	p.countsOf(match.Format).full++

	e.Kind = Kind(match.Kind)
	e.Source = source
	p.setEventUser(match, e)
	if match.Session != nil {
		p.trackAuthentication(match.Session, e)
	}
	if match.MayContinue() && !p.isSample {
		p.deferUntilConfirmed(stream, e)
	}
	return e.Kind != None
}

// trackAuthentication records the sessions in which a user has logged in, and changes their rejections to Other events,
// because a mistake by an authenticated user is not an offence. The key includes the client, so that the client's port
// can serve as the session ID.
func (p *formatParser) trackAuthentication(session []byte, e *Event) {
	switch e.Kind {
	case AuthSuccess:
		p.sessions.add(p.addrKey(e.Source, p.queueKey(session)), e.Source, e.Time.Unix()).submission = true
	case UnknownRecipient, RelayDenied, SenderReject, SpamReject, Trap:
		for _, id := range [...][]byte{session, format.TrimTransaction(session)} {
			key := p.addrKey(e.Source, p.queueKey(id))
			if p.sessions.getUnexpired(key, e.Time.Unix()) != nil {
				e.Kind = Other
				e.User = 0
				e.Sender = 0
			}
		}
	}
}

// findSource returns the client of a matching line. It returns the zero Addr if the line's address is invalid, or if no
// earlier line has linked its session ID to a client.
func (p *formatParser) findSource(m *format.Match, now int64) netip.Addr {
	if m.IP != nil {
		a, ok := parseMaybeBracketedAddr(m.IP)
		if !ok {
			p.countsOf(m.Format).partial++
			return netip.Addr{}
		}
		return a
	}

	for _, id := range [...][]byte{m.Session, format.TrimTransaction(m.Session)} {
		if session := p.sessions.getUnexpired(p.queueKey(id), now); session != nil {
			return session.source()
		}
	}
	return netip.Addr{}
}

// setEventUser copies the login name, sender or recipient that a pattern extracted into e, and checks whether the
// recipient is a spamtrap.
func (p *formatParser) setEventUser(match *format.Match, e *Event) {
	from := trimAngleBrackets(match.From)
	to := trimAngleBrackets(match.To)
	automated := match.From != nil && isAutomatedSender(from)

	switch e.Kind {
	case AuthFailure, AuthSuccess:
		if len(match.Login) > 0 {
			p.setLogin(match.Login, e)
		}
		return
	case UnknownRecipient:
		e.User = p.recipientHash(to)
		e.AutomatedSender = automated
	case RelayDenied:
		if match.From != nil {
			e.Sender = p.envelopeSenderHash(from)
		}
		if len(to) > 0 {
			e.User = p.relayRecipientHash(to)
		}
	case Delivered:
		e.User = p.senderDomainHash(from)
	}

	if !automated && len(to) > 0 && p.traps.match(to) {
		e.Kind = Trap
		e.User = 0
	}
}

// countsOf returns the counters of the named format.
func (p *formatParser) countsOf(name string) *matchCount {
	if p.matchCounts[name] == nil {
		p.matchCounts[name] = new(matchCount)
	}
	return p.matchCounts[name]
}

// minMismatches is the number of lines that must match the start of a user-defined pattern, but not the rest, before
// the format file is reported as unsuitable for the log.
const minMismatches = 20

// MismatchedFormats returns the formats for which most lines match only the prefix of a pattern. This suggests that the
// format was written for another version of the program.
func (p *Parser) MismatchedFormats() (names []string) {
	for name, count := range p.formats.matchCounts {
		if count.partial >= minMismatches && count.partial > count.full {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// MatchedFormat reports whether a line has matched a pattern of the named format.
func (p *Parser) MatchedFormat(name string) bool {
	count := p.formats.matchCounts[name]
	return count != nil && count.full > 0
}

// selectPatterns sets the patterns that apply to the log of an input, apart from those that a syslog tag selects.
func (p *formatParser) selectPatterns(s *logStream, input string, mta MTA) {
	path := cmp.Or(strings.TrimPrefix(input, "file:"), "-") // an empty path would select all patterns
	s.patterns = p.formatSet.ForLog(path)
	s.restrictTo(s.patterns.Exclusive())

	switch {
	case s.exclusive:
	case mta == Format && s.patterns == nil:
		s.patterns = p.formatSet.ForOutput("")
		s.outputPatterns = s.patterns
	case mta == Format || mta == Auto:
		s.outputPatterns = p.formatSet.ForOutput(path)
	}
}

// parseOwnLogLine parses the header of a line in a log that has its own patterns. It returns false if the line has no
// timestamp, or if the patterns do not apply to the text directly after the timestamp.
func (p *Parser) parseOwnLogLine(line []byte, s *logStream, h *header) bool {
	if hasContainerHeader(line) {
		return false
	}

	if s.mta == Format && !s.exclusive {
		tagged := *h
		if p.headers.parse(line, &tagged) && p.formats.formatSet.ForTag(tagged.tag) != nil {
			return false
		}
	}
	return p.headers.parseCustomHeader(line, s.patterns, h)
}

// parseOutputLine looks for the line of a format in a log that is not known to belong to that format. If it finds one,
// it replaces h.
func (p *Parser) parseOutputLine(line []byte, s *logStream, h *header) bool {
	own := header{readTime: h.readTime}
	if !p.headers.parseCustomHeader(line, s.outputPatterns, &own) {
		return false
	}

	if hasContainerHeader(line) {
		own.tag = h.tag
		_, own.msg, _ = cut(own.msg, ": ")
		p.headers.parseCustomHeader(own.msg, own.patterns, &own) // skips the program's own timestamp, if there is one
	}

	match := &p.formats.match
	if !own.patterns.Match(own.msg, match) && match.Format == "" {
		if p.formats.formatSet.ForTag(h.tag) == nil { // otherwise formatParser.parse gets the line
			s.split.admit(&own, match, netip.Addr{})
		}
		return false
	}

	*h = own
	return true
}

// isFormatLine reports whether text matches one of the patterns, or at least the start of one.
func isFormatLine(text []byte, patterns format.Patterns) bool {
	var m format.Match
	return patterns.Match(text, &m) || m.Format != ""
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
