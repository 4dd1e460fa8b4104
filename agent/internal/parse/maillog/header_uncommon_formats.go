package maillog

import (
	"bytes"
	"fmt"
	"time"
)

// This file parses the less common log header formats.

const byteOrderMark = "\xef\xbb\xbf"

// maxTimestampLen is the size of the buffer in which timestamps are converted to a standard layout: the length of
// "2026-03-02T10:00:00.123456789+01:00".
const maxTimestampLen = 35

// parseRareHeader parses lines that begin with one of the following:
//
//   - "<PRI>", or "<PRI>1 " (RFC 5424);
//   - "Mmm dd HH:MM:SS.ffffff", an unpadded day, or a localized month name (parseMonthFirst);
//   - "Www YYYY-MM-DD HH:MM:SS[.f...] ZONE" (journalctl -o short-full);
//   - Unix time or TAI64N;
//   - "dovecot: Mmm dd HH:MM:SS Info: service: ..." (Dovecot 1 log file);
//   - "[24-Dec-2026 01:02:03 UTC] mail() on " (PHP mail log);
//   - a byte order mark left by an editor, or NUL bytes left by a power failure;
//   - spaces and "- Last output repeated N times -" (metalog).
func (r *headerParser) parseRareHeader(b []byte, h *header) bool {
	if len(b) < 8 {
		return false
	}

	switch {
	case b[0] == '<':
		return r.parseWithPriority(b[1:], h)

	case b[0] == '@':
		return r.parseTAI64N(b, h)

	case b[0] == 0:
		b = bytes.TrimLeft(b, "\x00")
		return !hasPrefix(b, byteOrderMark[:1]) && r.parse(b, h)

	case hasPrefix(b, byteOrderMark):
		b = b[len(byteOrderMark):]
		return !hasPrefix(b, byteOrderMark) && r.parse(b, h)

	case b[0] == '[':
		if timestamp, _, ok := cutWithin(b, "] mail() on [", 80); ok {
			h.tag = []byte("php")
			h.msg = b[len(timestamp)+len("] "):]
			h.repeatCount = 1
			h.role = tagRole{}
			return true
		}

	case hasPrefix(b, "dovecot: "):
		return h.parseDovecot1(b[len("dovecot: "):])

	case b[0] == ' ':
		// Only metalog's repeat notice may follow leading spaces. Exim copies the headers of a rejected message to its
		// reject log, and those lines can also begin with spaces.
		count, ok := cutPrefix(bytes.TrimLeft(b, " "), "- Last output repeated ")
		return ok && h.parseMetalogRepeated(count)

	case isDigit(b[0]):
		if timestamp, rest, ok := cutWithin(b, " ", 24); ok && len(timestamp) >= 10 {
			h.timestampKind = timestampUnix
			h.timestamp = timestamp
			return r.parseHostAndTag(rest, h)
		}
	}
	return r.parseWeekdayFirst(b, h) || r.parseMonthFirst(b, h)
}

// parseWithPriority parses a syslog line that begins with a numeric priority such as "<22>", starting after the "<".
func (r *headerParser) parseWithPriority(b []byte, h *header) bool {
	priority, b := cutLeading(b, isDigit, 3)
	b, ok := cutPrefix(b, ">")
	if !ok || len(priority) == 0 {
		return false
	}

	b, isRFC5424 := cutPrefix(b, "1 ")
	if !isRFC5424 {
		return !hasPrefix(b, "<") && r.parse(b, h)
	}

	timestamp, b, _ := cutSpace(b)
	host, b, ok := cutSpace(b)
	if !ok {
		return false
	}

	h.timestampKind = timestampISO
	h.timestamp = timestamp
	if string(timestamp) == "-" {
		h.timestampKind = timestampNone
	}
	h.host = r.hostHash(host)
	return h.parseRFC5424Fields(b)
}

// parseMonthFirst parses a line that begins with "Mmm d HH:MM:SS[.f...]". The month name may be localized, because
// journalctl uses the caller's locale. The day may have one digit.
func (r *headerParser) parseMonthFirst(b []byte, h *header) bool {
	name := firstWord(truncate(b, 24))
	month := parseMonth(name)
	if len(name) != 3 || month == 0 {
		month = parseLocalizedMonth(name, h.readTime)
	}

	dayAndTime := bytes.TrimLeft(b[len(name):], " ")
	day, rest := cutLeading(dayAndTime, isDigit, 2)
	if month == 0 || len(day) == 0 || !matchesLayout(rest, " ??:??:????") {
		return false
	}

	rest = rest[len(" HH:MM:SS"):]
	if fraction, ok := cutPrefix(rest, "."); ok {
		rest = skipLeading(fraction, isDigit, 9)
	}
	if !hasPrefix(rest, " ") {
		return false
	}

	clock := dayAndTime[len(day) : len(dayAndTime)-len(rest)]
	h.timestampKind = timestampBSD
	h.timestamp = fmt.Appendf(r.timestampBuf[:0], "%.3s %2s%s", month, day, clock)
	return r.parseHostAndTag(rest[1:], h)
}

// parseWeekdayFirst parses "Www YYYY-MM-DD HH:MM:SS[.f...] ZONE host ...". Any ZONE other than "UTC" is assumed to be
// the local time zone.
func (r *headerParser) parseWeekdayFirst(b []byte, h *header) bool {
	start := wordLen(truncate(b, 16)) + 1
	if start < 3 || start > len(b) {
		return false
	}
	b = b[start:]

	n := isoTimestampLen(b)
	if n == 0 || n > len("YYYY-MM-DD HH:MM:SS.fffffffff") {
		return false
	}
	hasNumericZone := hasAnyPrefix(b[n-len("+0000"):], "+", "-")
	zone, rest, ok := cutSpace(b[n+1:])
	if hasNumericZone || !ok || len(zone) > len("+00:00") {
		return false
	}

	h.timestampKind = timestampISO
	h.timestamp = append(r.timestampBuf[:0], b[:n]...)
	h.timestamp[len(time.DateOnly)] = 'T'
	if string(zone) == "UTC" {
		h.timestamp = append(h.timestamp, 'Z')
	}
	return r.parseHostAndTag(rest, h)
}

// parseTAI64N parses "@4000000065e2f3a01234abcd service: ...", the format of multilog and svlogd.
func (r *headerParser) parseTAI64N(b []byte, h *header) bool {
	const labelLen = 24
	label, rest := cutLeading(b[1:], isHex, labelLen)
	rest, ok := cutPrefix(rest, " ")
	if !ok || len(label) != labelLen || len(rest) < 8 {
		return false
	}

	h.timestampKind = timestampTAI
	h.timestamp = b[:1+labelLen]
	return r.parseHostAndTag(rest, h)
}

// parseDovecot1 parses "Mmm dd HH:MM:SS Info: service: ...", the log file format of Dovecot 1.
func (h *header) parseDovecot1(b []byte) bool {
	if len(b) < 24 {
		return false
	}

	n := len(time.Stamp)
	h.timestampKind = timestampBSD
	if isDigit(b[0]) {
		n = isoTimestampLen(b)
		h.timestampKind = timestampISO
	}
	if n == 0 || b[n] != ' ' {
		return false
	}
	h.timestamp = b[:n]

	b, ok := cutLogLevel(b[n+1:])
	if !ok || !hasDovecotService(b) {
		return false
	}

	h.mta = Dovecot
	h.msg = b
	h.repeatCount = 1
	return true
}

// parseMetalogRepeated parses the count at the end of metalog's "- Last output repeated {N times|twice} -". That line
// has no timestamp, so the previous line's timestamp applies.
func (h *header) parseMetalogRepeated(b []byte) bool {
	n, rest := parseCount(b)
	if string(b) == "twice -" {
		n, rest = 1, []byte(" times -")
	}

	h.timestampKind = timestampNone
	h.repeatCount = n
	h.isRepeatNotice = true
	return n > 0 && string(rest) == " times -"
}

// timeZoneLen returns the length of a time zone such as " +hhmm", "+hh:mm" or "Z", including a leading space. It
// returns 0 unless a space follows the zone.
func timeZoneLen(b []byte) int {
	zone := trimPrefix(b, " ")
	offset, hasSign := cutAnyPrefix(zone, "+", "-")
	isNumeric := hasSign && (matchesLayout(offset, "0000 ") || matchesLayout(offset, "00:00 "))
	if !isNumeric && !hasPrefix(zone, "Z ") {
		return 0
	}

	// A numeric zone without a colon must be followed by more text.
	if isNumeric && len(zone) == len("+hhmm ") {
		return 0
	}
	return len(b) - len(skipWord(zone))
}

// hasHostAndTag reports whether b begins with the syslog prefix "host tag[pid]: " of a known mail program. This
// distinguishes syslog lines from lines in Exim's own files, which have the same timestamp format. No Exim message has
// such a tag as its second word, unless an administrator uses logwrite to put client text there.
func hasHostAndTag(b []byte) bool {
	if hasEximMessageID(b) {
		return false
	}

	host, rest := cutLeading(b, func(c byte) bool { return isHostByte(c) || c == ':' }, maxHostLen+1)
	rest, ok := cutPrefix(rest, " ")
	if !ok || len(host) == 0 {
		return false
	}

	word, rest, _ := cutSpace(rest)
	if isSyslogPriority(word) {
		word, _, _ = cutSpace(rest)
	}
	if string(word) == "dovecot:" { // Dovecot's tag has no PID
		return true
	}

	tag, pid, _ := cut(word, "[")
	pid, ok = cutSuffix(pid, "]:")
	return ok && consistsOf(pid, isDigit) && mtaForTag(tag) != Auto
}

// skipTagPadding skips text between the tag and the message: extra spaces, which occur if both the template and the
// message add one, and "[ID 197553 mail.info] " on Solaris.
func skipTagPadding(b []byte) []byte {
	b = bytes.TrimLeft(b, " ")
	rest, ok := cutPrefix(b, "[ID ")
	if !ok {
		return b
	}

	id, rest := cutLeading(rest, isDigit, 10)
	if len(id) == 0 || !hasPrefix(rest, " ") {
		return b
	}

	isPriorityByte := func(c byte) bool { return isAlnum(c) || c == '.' }
	if rest, ok = cutPrefix(skipLeading(rest[1:], isPriorityByte, 24), "] "); !ok {
		return b
	}
	return rest
}

// parseRFC5424Fields parses the part of an RFC 5424 syslog line after the host: APP-NAME, PROCID, MSGID,
// STRUCTURED-DATA and MSG.
func (h *header) parseRFC5424Fields(b []byte) bool {
	// If a field is missing, b is nil from there on.
	tag, b, _ := cutSpace(b)
	pid, b, _ := cutSpace(b)
	_, b, _ = cutSpace(b)
	msg, ok := cutPrefix(skipStructuredData(b), " ")
	if !ok || len(msg) == 0 {
		return false
	}

	h.setTag(tag, pid)
	h.msg = trimPrefix(msg, byteOrderMark)
	h.msg = trimPrefix(h.msg, " ") // rsyslog keeps the space that followed the tag
	h.expandRepeated()
	return true
}

// skipStructuredData skips RFC 5424 structured data: "-", or one or more "[id name="value" ...]" elements. It returns
// nil if b begins with neither, or if nothing follows.
func skipStructuredData(b []byte) []byte {
	if rest, ok := cutPrefix(b, "-"); ok {
		return rest
	}
	if !hasPrefix(b, "[") {
		return nil
	}

	quoted := false
	for i := 1; i < len(b); i++ {
		switch {
		case b[i] == '"':
			quoted = !quoted
		case b[i] == '\\' && quoted:
			i++
		case b[i] == ']' && !quoted && !hasPrefix(b[i+1:], "["):
			return b[i+1:]
		}
	}
	return nil
}

// isFacilityAndLevel reports whether word is a priority such as "mail.info" (BusyBox), "<mail.info>" or "<2.6>"
// (FreeBSD's syslogd -v).
func isFacilityAndLevel(word []byte) bool {
	if isEnclosed(word, '<', '>') {
		return len(word) > len("<>") && len(word) < 26
	}

	facility, level, _ := cut(word, ".")
	return isOneOf(level, syslogLevels...) && isOneOf(facility, syslogFacilities...)
}

// isSyslogPriority is like isFacilityAndLevel, but also accepts a bare level such as "info". syslog-ng templates write
// that form, but it could also be a host name.
func isSyslogPriority(word []byte) bool {
	return isFacilityAndLevel(word) || isOneOf(word, syslogLevels...)
}

var (
	syslogLevels = []string{
		"info", "warn", "warning", "notice", "err", "error", "crit", "debug", "alert", "emerg", "panic",
	}
	syslogFacilities = []string{
		"mail", "daemon", "auth", "authpriv", "user", "syslog", "kern", "cron", "lpr", "news", "uucp", "ftp", "ntp",
		"security", "console", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
	}

	// upperCaseLevels are rsyslog's level names in upper case.
	upperCaseLevels = []string{"DEBUG", "INFO", "NOTICE", "WARNING", "ERR", "CRIT", "ALERT", "EMERG"}
)
