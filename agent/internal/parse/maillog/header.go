package maillog

import (
	"bytes"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// A header is a log line split into its syslog fields and message, with the context that the parser for each mail
// server needs.
type header struct {
	timestampKind  timestampKind
	timestamp      []byte
	readTime       time.Time // time at which the line was read
	host           uint64    // hash of the host name; 0 if there is none
	tag            []byte    // syslog tag, such as postfix/submission/smtpd
	pid            []byte    // process ID; may be empty
	role           tagRole   // server and daemon derived from the tag
	mta            MTA       // mail server, if identified by the line's format instead of a syslog tag
	msg            []byte
	repeatCount    int    // number of occurrences: 1, or the N in "message repeated N times"
	isRepeatNotice bool   // the line is "last message repeated N times" and has no tag or message
	logID          uint32 // ID of the log that contains the line; see Parser.SwitchLog

	trimmedSpaces int  // number of spaces trimmed from the end of the line
	hasPriority   bool // a syslog priority, such as mail.info, preceded the tag or host

	patterns    format.Patterns  // user-defined patterns for a program without a built-in parser
	eximStart   eximMessageStart // type of Exim message, if the header parser has already determined it
	loginReport loginReport      // program that reported a failed login; see loginDeduplicator
}

// A headerParser splits log lines into header fields and a message.
type headerParser struct {
	seed       uint64
	timestamps timestampParser
	tagCache   map[string]cachedTag

	timestampBuf [maxTimestampLen]byte // a timestamp that was converted to a standard layout
	colorlessBuf []byte                // the current line without its color codes
	spacedBuf    []byte                // the current line without no-break spaces
}

// A cachedTag is the parsed form of a syslog line's "host tag" prefix. Caching pays off because about a dozen distinct
// prefixes cover most lines.
type cachedTag struct {
	host      uint64
	tagOffset int // offset of the tag within the "host tag" text
	role      tagRole
}

// These constants limit the size of headerParser.tagCache. A limit is needed because a central syslog server receives
// lines from many hosts, and a local user can log under any tag.
const (
	maxCachedTags   = 4096
	maxCachedTagLen = 128 // maximum length of "host tag" in bytes
)

// parse splits a line into the timestamp, "host tag[pid]: " and the message. Everything before the message is written
// by syslogd or the mail server, so spaces are reliable separators and each field is parsed by position, without
// searching.
//
// Rare header formats are handled in header_uncommon_formats.go.
func (r *headerParser) parse(b []byte, h *header) bool {
	if n := len(b); n > 0 && b[n-1] <= ' ' {
		b = h.trimLineEnd(b)
	}
	if len(b) < 24 { // the shortest common line is "Mmm dd HH:MM:SS exim: x"
		return r.parseRareHeader(b, h)
	}
	switch {
	case b[3] == ' ' && b[6] == ' ' && b[9] == ':' && b[12] == ':' && b[15] == ' ' && isUpper(b[0]): // RFC 3164 timestamp
		if parseMonth(b) == 0 {
			return r.parseMonthFirst(b, h)
		}
		h.timestampKind = timestampBSD
		h.timestamp = b[:15]
		return r.parseHostAndTag(b, 16, h)
	case b[4] == '-' && isDigit(b[0]):
		if b[10] == ' ' {
			return r.parseNativeLogLine(b, h)
		}
		n := 16 + wordLen(b[16:min(len(b), 40)]) // the timestamp is 2026-03-02T10:00:00[.ffffff](Z|+hh:mm)
		if n == len(b) || b[n] != ' ' {
			return false
		}
		h.timestampKind = timestampISO
		h.timestamp = b[:n]
		return r.parseHostAndTag(b, n+1, h)
	}
	return r.parseRareHeader(b, h)
}

// maxTrimmedSpaces is the maximum number of trailing spaces to remove from a line. Syslog templates add only one or
// two. A longer run must come from client input, and removing it would make a truncated line look short enough to be
// complete.
const maxTrimmedSpaces = 8

// trimLineEnd removes the line terminator and trailing whitespace. It keeps the space after a final colon, because the
// text after the colon may be empty.
func (h *header) trimLineEnd(b []byte) []byte {
	for len(b) > 0 && (b[len(b)-1] == '\n' || b[len(b)-1] == '\r') {
		b = b[:len(b)-1]
	}
	n := len(b)
	for n > 0 && (b[n-1] == ' ' || b[n-1] == '\t') {
		n--
	}
	if n > 0 && n < len(b) && b[n-1] == ':' {
		n++
	}
	h.trimmedSpaces = len(b) - n
	if h.trimmedSpaces > maxTrimmedSpaces {
		h.trimmedSpaces = 0
	}
	return b[:len(b)-h.trimmedSpaces]
}

// parseHostAndTag parses the host, if any, and the tag that follow the timestamp, starting at offset at.
func (r *headerParser) parseHostAndTag(b []byte, at int, h *header) bool {
	m := b[at:]
	i := max(0, bytes.IndexByte(m, '['))
	x, known := r.tagCache[string(m[:i])]
	if known {
		if n := i + 1 + countLeading(m[i+1:], classDigit, 10); hasPrefix(m[n:], "]: ") && len(m) > n+3 {
			h.host = x.host
			h.tag = m[x.tagOffset:i]
			h.pid = m[i+1 : n]
			h.role = x.role
			h.setMessage(m[n+3:])
			return true
		}
	}
	n := wordLen(m)
	if n == 0 || n == len(m) {
		return false
	}
	if isDovecotFileLine(m) {
		h.mta = Dovecot
		h.msg = m
		h.repeatCount = 1
		return true
	}
	switch word := m[:n]; {
	// FreeBSD's syslogd -v writes the facility and level in place of the host, as does BusyBox if it omits the host.
	case !h.hasPriority && isSyslogPriority(word, true):
		h.hasPriority = true
		return r.parseHostAndTag(b, at+n+1, h)
	case n <= len("WARNING") && isUpperCaseLevel(word):
		// bokysan/docker-postfix writes the level, padded with spaces, in place of the host. It must not count as the
		// host, because the lines about one message have different levels.
		h.hasPriority = true
		return r.parseTag(b, len(b)-len(bytes.TrimLeft(m[n:], " ")), h)
	case word[0] == '[' && word[n-1] == ']' && !isAddress(word[1:n-1]):
		// metalog writes "[tag] message". A bracketed IP address is a host instead, and a tag follows it.
		h.tag = word[1 : n-1]
		h.msg = m[n+1:]
		h.repeatCount = 1
		h.role = roleForTag(h.tag)
		return true
	case word[n-1] == ':' && !isAddress(word): // the line has a tag but no host
		return r.parseTag(b, at, h)
	default:
		h.host = r.hostHash(word)
		if !r.parseTag(b, at+n+1, h) {
			return false
		}
		if !known && !h.hasPriority && len(h.pid) > 0 && n+1+len(h.tag) == i && i <= maxCachedTagLen {
			if r.tagCache == nil || len(r.tagCache) == maxCachedTags {
				r.tagCache = map[string]cachedTag{}
			}
			r.tagCache[string(m[:i])] = cachedTag{h.host, n + 1, h.role}
		}
		return true
	}
}

// isAddress reports whether word is an IP address. It distinguishes the host "2001:db8::" from the tag "dovecot:".
func isAddress(word []byte) bool {
	_, ok := parseAddr(word)
	return ok
}

// parseTag parses "tag[pid]: message" or "tag: message", starting at offset at.
func (r *headerParser) parseTag(b []byte, at int, h *header) bool {
	end := at + wordLen(b[at:])
	if end+1 >= len(b) || end < at+2 || b[end-1] != ':' {
		return r.parseUntagged(b, at, end, h)
	}
	tag := b[at : end-1]
	pid := []byte(nil)
	if n := len(tag) - 1; tag[n] == ']' {
		i := bytes.LastIndexByte(tag, '[')
		if i <= 0 {
			return false
		}
		tag, pid = tag[:i], tag[i+1:n]
	}
	h.tag, h.pid, h.role = tag, pid, roleForTag(tag)
	h.setMessage(b[end+1:])
	return true
}

// hostHash returns the hash of a host name, or 0 if it is empty.
func (r *headerParser) hostHash(host []byte) uint64 {
	if len(host) == 0 {
		return 0
	}
	return max(1, hash(^r.seed, host, true))
}

// setMessage stores b, the nonempty text after the tag, as the message.
func (h *header) setMessage(b []byte) {
	h.msg = b
	h.repeatCount = 1
	if c := b[0]; c == 'm' || c == ' ' || c == '[' {
		h.msg = skipTagPadding(b)
		h.expandRepeated()
	}
}

// parseUntagged parses a syslog line whose host is not followed by the usual "tag[pid]: ". It handles "last message
// repeated" lines, a priority before the tag, truncated tags and RFC 5424 fields.
func (r *headerParser) parseUntagged(b []byte, at, end int, h *header) bool {
	if n, ok := parseLastRepeated(b[at:]); ok {
		h.repeatCount = n
		h.isRepeatNotice = true
		return true
	}
	if end < len(b) && !h.hasPriority && isSyslogPriority(b[at:end], false) {
		h.hasPriority = true
		return r.parseTag(b, end+1, h)
	}
	if end-at == maxForwardedTagLen && end+1 < len(b) && r.parseTruncatedTag(b[at:end], h) {
		h.setMessage(b[end+1:])
		return true
	}
	return h.timestampKind == timestampISO && r.parseRFC5424Fields(b[at:], true, h)
}

// maxForwardedTagLen is the number of characters of "tag[pid]:" that rsyslog forwards to another host. It truncates the
// rest, as RFC 3164 requires.
const maxForwardedTagLen = 32

// parseTruncatedTag parses a syslog tag that rsyslog has cut short, such as "postfix/submission/smtpd[123456]" without
// its colon. Only Postfix has such long tags.
//
// If the PID has lost digits, several processes of one service may appear to have the same PID. A rejection by a
// before-queue filter (see postfixParser.parseProxyResult) can then be attributed to another client that authenticated
// on that service.
func (r *headerParser) parseTruncatedTag(word []byte, h *header) bool {
	tag, pid, _ := bytes.Cut(word, []byte("["))
	pid = pid[:countLeading(pid, classDigit, len(pid))]
	role := roleForTag(tag)
	if role.mta != Postfix || role.daemon == daemonIgnored || len(word)-len(tag)-len(pid) > len("[]") {
		return false
	}
	h.tag = tag
	h.pid = pid
	h.role = role
	return true
}

// parseNativeLogLine parses "YYYY-MM-DD HH:MM:SS[.mmm][ +zzzz] ...", the format of Exim's log files. Dovecot
// (log_timestamp) and syslog templates can also use this format.
func (r *headerParser) parseNativeLogLine(b []byte, h *header) bool {
	n := isoTimestampLen(b)
	if n == 0 {
		return false
	}
	h.timestampKind = timestampISO
	h.timestamp = b[:n]
	h.repeatCount = 1
	m := b[n+1:]
	own := h.cutEximPID(m) // only Exim logs a PID in this position
	h.eximStart = classifyEximStart(own)
	if h.eximStart.kind == eximStartOther && len(own) == len(m) && !looksLikeEximMessage(m) {
		if isDovecotFileLine(m) {
			h.mta = Dovecot
			h.msg = m
			return true
		}
		if hasHostAndTag(m) {
			h.eximStart = eximMessageStart{}
			return r.parseHostAndTag(b, n+1, h)
		}
	}
	// Treat any other line with this timestamp format as coming from Exim's own log file, which has no syslog tag.
	h.mta = Exim
	h.msg = own
	return true
}

// cutEximPID removes the leading "[pid] " that Exim logs with log_selector +pid, and stores the process ID in h.pid.
func (h *header) cutEximPID(b []byte) []byte {
	if len(b) < 4 || b[0] != '[' {
		return b
	}
	n := 1 + countLeading(b[1:], classDigit, 11)
	if n == 1 || n+1 >= len(b) || b[n] != ']' || b[n+1] != ' ' {
		return b
	}
	h.pid = b[1:n]
	return b[n+2:]
}

// parseLastRepeated parses "last message repeated N times", which older syslog daemons write.
func parseLastRepeated(b []byte) (int, bool) {
	b, ok := cutPrefix(b, "last message repeated ")
	if !ok {
		return 0, false
	}
	n, b := parseCount(b)
	return n, n > 0 && (string(b) == " times" || string(b) == " time")
}

// expandRepeated extracts the count and the message from rsyslog's "message repeated N times: [ msg]".
func (h *header) expandRepeated() {
	h.repeatCount = 1
	b, ok := cutPrefix(h.msg, "message repeated ")
	if !ok {
		return
	}
	n, b := parseCount(b)
	b, ok = cutPrefix(b, " times: [ ")
	if !ok || n == 0 || len(b) == 0 || b[len(b)-1] != ']' {
		return
	}
	h.repeatCount = n
	h.msg = b[:len(b)-1]
}

// parseCount parses a leading decimal number of up to seven digits.
func parseCount(b []byte) (n int, rest []byte) {
	i := 0
	for i < len(b) && isDigit(b[i]) && i < 7 {
		n = n*10 + int(b[i]-'0')
		i++
	}
	return n, b[i:]
}
