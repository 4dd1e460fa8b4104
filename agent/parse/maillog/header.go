package maillog

import (
	"bytes"
	"cmp"
	"time"

	"github.com/mxshield/mxshield/agent/parse/format"
)

// A header is a log line split into its syslog fields and message, with the context that the parser for each mail
// server needs.
//
//	Mar  2 10:00:00 mx1 postfix/smtpd[4711]: connect from unknown[192.0.2.7]
//	\_ timestamp _/ host \___ tag __/ pid    \____________ msg ____________/
type header struct {
	timestampKind timestampKind
	timestamp     []byte
	readTime      time.Time // time at which the line was read

	host uint64  // hash of the host name; noHost if there is none
	tag  []byte  // syslog tag, such as postfix/submission/smtpd
	pid  []byte  // process ID; may be empty
	role tagRole // server and daemon derived from the tag
	// ownLogOf is set if the line is from a program's own log file, which has no tags and is recognized by its layout.
	// Otherwise it is Auto.
	ownLogOf MTA

	msg            []byte
	repeatCount    int    // number of occurrences: 1, or the N in "message repeated N times"
	isRepeatNotice bool   // the line is "last message repeated N times" and has no tag or message
	logID          uint32 // ID of the log that contains the line; see Parser.SwitchLog

	trimmedSpaces int  // number of spaces trimmed from the end of the line
	hasPriority   bool // a syslog priority, such as mail.info, preceded the tag or host

	patterns    format.Patterns // user-defined patterns for a program without a built-in parser
	loginReport loginReport     // program that reported a failed login; see loginDeduplicator
}

// noHost is the value of header.host for a line that names no host.
const noHost = 0

// server returns the mail server that the line's format or tag identifies, or Auto.
func (h *header) server() MTA { return cmp.Or(h.ownLogOf, h.role.mta) }

// A headerParser splits log lines into header fields and a message. Its parse methods fill a header, and report whether
// the line has a valid one. In the layouts that they match, 0 stands for a digit and ? for any byte.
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
func (p *headerParser) parse(line []byte, h *header) bool {
	h.repeatCount = 1
	if len(line) > 0 && line[len(line)-1] <= ' ' {
		line = h.trimLineEnd(line)
	}
	if len(line) <= len("Mmm dd HH:MM:SS exim: x") { // shorter than all common lines
		return p.parseRareHeader(line, h)
	}

	switch {
	case isUpper(line[0]) && matchesLayout(line, "??? ?? ??:??:?? "): // RFC 3164 timestamp
		if parseMonth(line) == noMonth {
			return p.parseMonthFirst(line, h)
		}
		h.timestampKind = timestampBSD
		h.timestamp = line[:len(time.Stamp)]
		return p.parseHostAndTag(line[len(time.Stamp)+1:], h)

	case matchesLayout(line, "0???-????? "): // the timestamp is 2026-03-02 10:00:00
		return p.parseNativeLogLine(line, h)

	case matchesLayout(line, "0???-"): // the timestamp is 2026-03-02T10:00:00[.ffffff](Z|+hh:mm)
		const minLen, maxLen = 16, 40
		seconds, rest, ok := cutWithin(line[minLen:], " ", maxLen-minLen+1)
		if !ok {
			return false
		}
		h.timestampKind = timestampISO
		h.timestamp = line[:minLen+len(seconds)]
		return p.parseHostAndTag(rest, h)
	}
	return p.parseRareHeader(line, h)
}

// maxTrimmedSpaces is the maximum number of trailing spaces to remove from a line. Syslog templates add only one or
// two. A longer run must come from client input, and removing it would make a truncated line look short enough to be
// complete.
const maxTrimmedSpaces = 8

// trimLineEnd removes the line terminator and trailing whitespace. It keeps the space after a final colon, because the
// text after the colon may be empty.
func (h *header) trimLineEnd(text []byte) []byte {
	text = bytes.TrimRight(text, "\r\n")
	n := len(bytes.TrimRight(text, " \t"))
	if n < len(text) && hasSuffix(text[:n], ":") {
		n++
	}

	h.trimmedSpaces = len(text) - n
	if h.trimmedSpaces > maxTrimmedSpaces {
		h.trimmedSpaces = 0
	}
	return text[:len(text)-h.trimmedSpaces]
}

// parseHostAndTag parses the host, if any, and the tag that follow the timestamp.
func (p *headerParser) parseHostAndTag(text []byte, h *header) bool {
	if p.parseCachedTag(text, h) {
		return true
	}

	first, rest, ok := cutSpace(text)
	switch {
	case !ok:
		return false

	case isDovecotFileLine(text):
		h.ownLogOf = Dovecot
		h.msg = text
		return true

	case !h.hasPriority && isFacilityAndLevel(first):
		// FreeBSD's syslogd -v writes the facility and level in place of the host, as does BusyBox if it omits the
		// host.
		h.hasPriority = true
		return p.parseHostAndTag(rest, h)

	case isOneOf(first, upperCaseLevels...):
		// bokysan/docker-postfix writes the level, padded with spaces, in place of the host. It must not count as the
		// host, because the lines about one message have different levels.
		h.hasPriority = true
		return p.parseTag(bytes.TrimLeft(rest, " "), h)

	case isEnclosed(first, '[', ']') && !isAddress(first[1:len(first)-1]):
		// metalog writes "[tag] message". A bracketed IP address is a host instead, and a tag follows it.
		h.setTag(first[1:len(first)-1], nil)
		h.msg = rest
		return true

	case hasSuffix(first, ":") && !isAddress(first):
		// The line has a tag but no host. An address such as "2001:db8::" is a host.
		return p.parseTag(text, h)
	}

	h.host = p.hostHash(first)
	if !p.parseTag(rest, h) {
		return false
	}
	p.cacheTag(textBefore(text, "["), len(first)+1, h)
	return true
}

// parseCachedTag parses "host tag[pid]: message" if its "host tag" is in the cache.
func (p *headerParser) parseCachedTag(text []byte, h *header) bool {
	hostAndTag, rest, _ := cut(text, "[")
	cached, isCached := p.tagCache[string(hostAndTag)]
	pid, rest := cutLeading(rest, isDigit, 10)
	msg, ok := cutPrefix(rest, "]: ")
	if !isCached || !ok || len(msg) == 0 {
		return false
	}

	h.host = cached.host
	h.tag = hostAndTag[cached.tagOffset:]
	h.pid = pid
	h.role = cached.role
	h.setMessage(msg)
	return true
}

// cacheTag adds the text before the first "[" of a line to the cache, if it is exactly the host and tag of h.
func (p *headerParser) cacheTag(text []byte, tagOffset int, h *header) {
	isHostAndTag := !h.hasPriority && len(h.pid) > 0 && len(text) == tagOffset+len(h.tag)
	if !isHostAndTag || len(text) > maxCachedTagLen {
		return
	}

	if p.tagCache == nil || len(p.tagCache) == maxCachedTags {
		p.tagCache = map[string]cachedTag{}
	}
	p.tagCache[string(text)] = cachedTag{host: h.host, tagOffset: tagOffset, role: h.role}
}

// parseTag parses "tag[pid]: message" or "tag: message".
func (p *headerParser) parseTag(text []byte, h *header) bool {
	word, msg, _ := cutSpace(text)
	tag, ok := cutSuffix(word, ":")
	if !ok || len(tag) == 0 || len(msg) == 0 {
		return p.parseUntagged(text, h)
	}

	var pid []byte
	if tagAndPID, ok := cutSuffix(tag, "]"); ok {
		if tag, pid, ok = cutLast(tagAndPID, "["); !ok || len(tag) == 0 {
			return false
		}
	}

	h.setTag(tag, pid)
	h.setMessage(msg)
	return true
}

func (h *header) setTag(tag, pid []byte) {
	h.tag = tag
	h.pid = pid
	h.role = roleForTag(tag)
}

// hostHash returns the hash of a host name, or noHost if it is empty.
func (p *headerParser) hostHash(host []byte) uint64 {
	if len(host) == 0 {
		return noHost
	}
	return hashFold(^p.seed, host)
}

// setMessage stores b, the nonempty text after the tag, as the message.
func (h *header) setMessage(b []byte) {
	h.msg = skipTagPadding(b)
	h.expandRepeated()
}

// parseUntagged parses a syslog line whose host is not followed by the usual "tag[pid]: ". It handles "last message
// repeated" lines, a priority before the tag, truncated tags and RFC 5424 fields.
func (p *headerParser) parseUntagged(text []byte, h *header) bool {
	if n, ok := parseLastRepeated(text); ok {
		h.repeatCount = n
		h.isRepeatNotice = true
		return true
	}

	word, rest, ok := cutSpace(text)
	if ok && !h.hasPriority && isSyslogPriority(word) {
		h.hasPriority = true
		return p.parseTag(rest, h)
	}
	if len(word) == maxForwardedTagLen && len(rest) > 0 && h.parseTruncatedTag(word) {
		h.setMessage(rest)
		return true
	}

	// sysklogd writes the fields of RFC 5424 to files, without the leading "<PRI>1".
	if h.timestampKind != timestampISO {
		return false
	}
	pid := firstWord(rest)
	isPID := string(pid) == "-" || len(pid) <= 10 && consistsOf(pid, isDigit)
	return isPID && h.parseRFC5424Fields(text)
}

// maxForwardedTagLen is the number of characters of "tag[pid]:" that rsyslog forwards to another host. It truncates the
// rest, as RFC 3164 requires.
const maxForwardedTagLen = 32

// parseTruncatedTag parses a syslog tag that rsyslog has cut short, such as "postfix/submission/smtpd[123456]" without
// its colon. Only Postfix has such long tags.
//
// If the PID has lost digits, several processes of one service may appear to have the same PID. A rejection by a
// before-queue filter (see postfix_proxy.go) can then be attributed to another client that authenticated
// on that service.
func (h *header) parseTruncatedTag(word []byte) bool {
	tag, rest, _ := cut(word, "[")
	pid, rest := cutLeading(rest, isDigit, len(rest))
	role := roleForTag(tag)
	if role.mta != Postfix || role.daemon == daemonIgnored || len(rest) > len("]") {
		return false
	}

	h.setTag(tag, pid)
	return true
}

// parseNativeLogLine parses "YYYY-MM-DD HH:MM:SS[.mmm][ +zzzz] ...", the format of Exim's log files. Dovecot
// (log_timestamp) and syslog templates can also use this format.
func (p *headerParser) parseNativeLogLine(line []byte, h *header) bool {
	timestampLen := isoTimestampLen(line)
	if timestampLen == 0 {
		return false
	}

	h.timestampKind = timestampISO
	h.timestamp = line[:timestampLen]

	rest := line[timestampLen+1:]
	eximMsg := h.cutEximPID(rest)
	hasEximPID := len(eximMsg) < len(rest)             // only Exim logs a PID in this position
	hasArguments := hasPrefix(rest, eximMoreArguments) // those of a local user, which can imitate a syslog tag
	isExim := hasEximPID || hasArguments || classifyEximStart(rest) != eximStartOther || looksLikeEximMessage(rest)
	if !isExim && isDovecotFileLine(rest) {
		h.ownLogOf = Dovecot
		h.msg = rest
		return true
	}
	if !isExim && hasHostAndTag(rest) {
		return p.parseHostAndTag(rest, h)
	}

	// Treat any other line with this timestamp format as coming from Exim's own log file, which has no syslog tag.
	h.ownLogOf = Exim
	h.msg = eximMsg
	return true
}

// cutEximPID removes the leading "[pid] " that Exim logs with log_selector +pid, and stores the process ID in h.pid.
func (h *header) cutEximPID(b []byte) []byte {
	rest, isBracketed := cutPrefix(b, "[")
	pid, rest := cutLeading(rest, isDigit, 11)
	rest, ok := cutPrefix(rest, "] ")
	if !isBracketed || !ok || len(pid) == 0 {
		return b
	}

	h.pid = pid
	return rest
}

// parseLastRepeated parses "last message repeated N times", which older syslog daemons write.
func parseLastRepeated(b []byte) (int, bool) {
	b, ok := cutPrefix(b, "last message repeated ")
	if !ok {
		return 0, false
	}

	n, b := parseCount(b)
	return n, n > 0 && isOneOf(b, " times", " time")
}

// expandRepeated extracts the count and the message from rsyslog's "message repeated N times: [ msg]".
func (h *header) expandRepeated() {
	rest, ok := cutPrefix(h.msg, "message repeated ")
	if !ok {
		return
	}

	n, rest := parseCount(rest)
	rest, ok = cutPrefix(rest, " times: [ ")
	if !ok || n == 0 || !hasSuffix(rest, "]") {
		return
	}

	h.repeatCount = n
	h.msg = rest[:len(rest)-1]
}
