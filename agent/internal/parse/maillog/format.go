package maillog

import (
	"bytes"
	"cmp"
	"net/netip"
	"slices"
	"strings"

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
	// matchCounts holds two line counts for each format: lines that matched only the start of a pattern, and full
	// matches.
	matchCounts map[string][2]int
}

// FormatKindNumber returns the numeric value of the named event kind, and whether a format file may use that kind. It
// has the signature of format.KindLookup.
func FormatKindNumber(name string) (number uint8, ok bool) {
	k, ok := ParseKind(name)
	return uint8(k), ok && k.Has(InFormats)
}

// parseCustomHeader parses the timestamp of a line in a program's own log file and attaches the patterns to h. It
// returns false if the line does not start with a timestamp.
func (r *headerParser) parseCustomHeader(b []byte, lines format.Patterns, h *header) bool {
	b = h.trimLineEnd(r.removeColor(b))
	if len(b) == 0 {
		return false
	}
	n := r.scanTimestamp(b, h)
	if n > 0 && hasPrefix(b[n:], ":") {
		n++
	}
	if n == 0 || n >= len(b)-1 || b[n] != ' ' {
		return false
	}
	h.mta = Format
	h.patterns = lines
	h.msg = b[n+1:]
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
	i := bytes.Index(line[:min(len(line), maxTimestampLen+len("[]:\u00a0"))], []byte("\u00a0"))
	if i < 0 || len(line) > maxUntruncatedLen { // the replacement would make a truncated line look complete
		return nil
	}
	r.spacedBuf = format.AppendWithSpaces(r.spacedBuf[:0], line, ' ')
	var h header
	if n := r.scanTimestamp(r.spacedBuf, &h); n == 0 || i > n && (i > n+1 || line[n] != ':') {
		return nil
	}
	return r.spacedBuf
}

// scanTimestamp parses the optionally bracketed timestamp at the start of b and returns its length, or 0 if there is
// none.
func (r *headerParser) scanTimestamp(b []byte, h *header) int {
	if b[0] != '[' {
		return r.scanBareTimestamp(b, h)
	}
	n := r.scanBareTimestamp(b[1:], h)
	if n == 0 || n+1 >= len(b) || b[n+1] != ']' {
		return 0
	}
	return n + 2
}

// scanBareTimestamp parses "Mmm dd HH:MM:SS", or a date and time with an optional fraction and zone. The date may be
// 2026-03-02, 2026/03/02, 02/Mar/2026 or 02-Mar-2026. A T, a space or a colon separates it from the time.
func (r *headerParser) scanBareTimestamp(b []byte, h *header) int {
	if len(b) > 15 && parseMonth(b) != 0 && matchesLayout(b[6:], " 00:00:00") {
		h.timestampKind = timestampBSD
		h.timestamp = b[:15]
		return 15
	}
	s := r.timestampBuf[:0]
	n := 10
	switch {
	case matchesLayout(b, "0000-00-00"), matchesLayout(b, "0000/00/00"):
		s = append(s, b[:10]...)
	case matchesLayout(b, "00/aaa/0000"), matchesLayout(b, "00-aaa-0000"):
		month := parseMonth(b[3:])
		s = append(s, b[7], b[8], b[9], b[10], '-', '0'+byte(month/10), '0'+byte(month%10), '-', b[0], b[1])
		n = 11
	default:
		return 0
	}
	if len(b) < n+9 || b[n] != 'T' && b[n] != ' ' && b[n] != ':' {
		return 0
	}
	s[4], s[7] = '-', '-'
	s = append(append(s, 'T'), b[n+1:n+9]...)
	n += 9
	for ; n < len(b) && len(s) < len("YYYY-MM-DDTHH:MM:SS.fffffffff") && (b[n] == '.' || b[n] == ',' || isDigit(b[n])); n++ { // Java and Python use a decimal comma
		s = append(s, b[n])
		if b[n] == ',' {
			s[len(s)-1] = '.'
		}
	}
	if zone := timeZoneLen(b[n:]); zone > 0 {
		s = append(s, bytes.TrimPrefix(b[n:n+zone], []byte(" "))...)
		n = n + zone
	} else if hasPrefix(b[n:], " UTC") {
		s = append(s, 'Z')
		n = n + len(" UTC")
	} else if len(b) > n+6 && b[n+6] == ']' && matchesLayout(b[n+2:], "0000") { // the zone ends a bracketed timestamp, as in [... +0000]
		s = append(s, b[n+1:n+6]...)
		n = n + 6
	}
	h.timestampKind = timestampISO
	h.timestamp = s
	return n
}

// parse matches a line against the user-defined patterns and fills e.
func (p *formatParser) parse(h *header, s *logStream, e *Event) bool {
	m := &p.match
	var source netip.Addr
	if h.patterns.Match(h.msg, m) && (len(h.pid) > 0 || !m.NeedsSyslog()) {
		source = p.findSource(m, e.Time.Unix())
	} else if m.Format != "" && len(h.msg) <= maxUntruncatedLen { // a long line may be truncated, so it does not show that the format is wrong
		p.countLine(m.Format, 0)
	}
	if m.Started && !p.isSample {
		if !s.exclusive {
			s.restrictTo(m.Exclusive())
		}
		p.confirmPreviousLine(s, e.Time.Unix())
	}
	if !s.split.admit(h, m, source) {
		return false
	}
	if m.IP != nil && m.Session != nil {
		p.sessions.add(p.queueKey(m.Session), source, e.Time.Unix(), false)
	}
	p.countLine(m.Format, 1)
	e.Kind = Kind(m.Kind)
	e.Source = source
	p.setEventUser(m, e)
	if m.Session != nil {
		p.trackAuthentication(m.Session, e)
	}
	if m.MayContinue() && !p.isSample {
		p.deferUntilConfirmed(s, e)
	}
	return e.Kind != None
}

// trackAuthentication records the sessions in which a user has logged in, and changes their rejections to Other events,
// because a mistake by an authenticated user is not an offence. The key includes the client, so that the client's port
// can serve as the session ID.
func (p *formatParser) trackAuthentication(session []byte, e *Event) {
	switch e.Kind {
	case AuthSuccess:
		p.sessions.add(p.addrKey(e.Source, p.queueKey(session)), e.Source, e.Time.Unix(), true)
	case UnknownRecipient, RelayDenied, SenderReject, SpamReject, Trap:
		for _, id := range [...][]byte{session, format.TrimTransaction(session)} {
			if p.sessions.getUnexpired(p.addrKey(e.Source, p.queueKey(id)), e.Time.Unix()) != nil {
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
			p.countLine(m.Format, 0)
			return netip.Addr{}
		}
		return a
	}
	for _, id := range [...][]byte{m.Session, format.TrimTransaction(m.Session)} {
		if w := p.sessions.getUnexpired(p.queueKey(id), now); w != nil {
			return w.source()
		}
	}
	return netip.Addr{}
}

// setEventUser copies the login name, sender or recipient that a pattern extracted into e, and checks whether the
// recipient is a spamtrap.
func (p *formatParser) setEventUser(f *format.Match, e *Event) {
	from := trimAngleBrackets(f.From)
	to := trimAngleBrackets(f.To)
	automated := f.From != nil && isAutomatedSender(from)
	switch e.Kind {
	case AuthFailure, AuthSuccess:
		if len(f.Login) > 0 {
			p.setLogin(f.Login, e)
		}
		return
	case UnknownRecipient:
		e.User = p.recipientHash(to)
		e.AutomatedSender = automated
	case RelayDenied:
		if f.From != nil {
			e.Sender = p.envelopeSenderHash(from)
		}
		if len(to) > 0 {
			e.User = p.relayRecipientHash(to, lastAtSign(to))
		}
	case Delivered:
		e.User = p.senderDomainHash(from)
	}
	if !automated && len(to) > 0 && p.traps.match(to) {
		e.Kind = Trap
		e.User = 0
	}
}

func (p *formatParser) countLine(name string, event int) {
	n := p.matchCounts[name]
	n[event]++
	p.matchCounts[name] = n
}

// minMismatches is the number of lines that must match the start of a user-defined pattern, but not the rest, before
// the format file is reported as unsuitable for the log.
const minMismatches = 20

// MismatchedFormats returns the formats for which most lines match only the prefix of a pattern. This suggests that the
// format was written for another version of the program.
func (p *Parser) MismatchedFormats() (names []string) {
	for name, n := range p.formats.matchCounts {
		if n[0] >= minMismatches && n[0] > n[1] {
			names = append(names, name)
		}
	}
	return slices.Sorted(slices.Values(names))
}

// MatchedFormat reports whether a line has matched a pattern of the named format.
func (p *Parser) MatchedFormat(name string) bool { return p.formats.matchCounts[name][1] > 0 }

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
	if tagged := *h; s.mta == Format && !s.exclusive && p.headers.parse(line, &tagged) && p.formats.formatSet.ForTag(tagged.tag) != nil {
		return false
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
		_, own.msg, _ = bytes.Cut(own.msg, []byte(": "))
		p.headers.parseCustomHeader(own.msg, own.patterns, &own) // skips the program's own timestamp, if there is one
	}
	if m := &p.formats.match; !own.patterns.Match(own.msg, m) && m.Format == "" {
		if p.formats.formatSet.ForTag(h.tag) == nil { // otherwise formatParser.parse gets the line
			s.split.admit(&own, m, netip.Addr{})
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
	const n = len("YYYY-MM-DDTHH:MM:SS.ffffff")
	if len(line) <= n || line[n] != 'Z' {
		return false
	}
	b, ok := cutPrefix(line[n:], "Z localhost ")
	name := b[:wordLen(b)]
	return ok && bytes.HasSuffix(name, []byte(":")) && !bytes.HasSuffix(name, []byte("]:"))
}
