package maillog

import (
	"bytes"
	"fmt"
	"time"
)

// This file parses the less common log header formats; see header.go for the usual "Mar  2 10:00:00 host tag[pid]: ".
// The parse functions fill a header and report whether the line has a valid one. In the layouts that they match, 0
// stands for a digit and ? for any byte.

const byteOrderMark = "\xef\xbb\xbf"

// maxTimestampLen is the size of the buffer in which timestamps are converted to a standard layout: the length of
// "2026-03-02T10:00:00.123456789+01:00".
const maxTimestampLen = 35

// parseRareHeader parses lines that begin with one of the following:
//
//   - "<PRI>", or "<PRI>1 " (RFC 5424);
//   - "Mmm dd HH:MM:SS.ffffff", an unpadded day, or a localized month name (parseMonthFirst);
//   - "Www YYYY-MM-DD HH:MM:SS[.f...] ZONE" (journalctl -o short-full);
//   - "YYYY Mmm dd HH:MM:SS[.f...]" (syslog-ng's ts_format(full));
//   - Unix time or TAI64N;
//   - "dovecot: Mmm dd HH:MM:SS Info: service: ..." (Dovecot 1 log file);
//   - "[24-Dec-2026 01:02:03 UTC] mail() on " (PHP mail log);
//   - a byte order mark left by an editor, or NUL bytes left by a power failure;
//   - spaces and "- Last output repeated N times -" (metalog).
func (p *headerParser) parseRareHeader(line []byte, h *header) bool {
	if len(line) < 8 {
		return false
	}

	switch {
	case line[0] == '<':
		return p.parseWithPriority(line[1:], h)

	case line[0] == '@':
		return p.parseTAI64N(line, h)

	case line[0] == 0:
		line = bytes.TrimLeft(line, "\x00")
		// A byte order mark may not follow, so that this case and the next cannot call each other without limit.
		return !hasPrefix(line, byteOrderMark[:1]) && p.parse(line, h)

	case hasPrefix(line, byteOrderMark):
		line = line[len(byteOrderMark):]
		return !hasPrefix(line, byteOrderMark) && p.parse(line, h)

	case line[0] == '[':
		if timestamp, _, ok := cutWithin(line, "] mail() on [", 80); ok {
			h.tag = []byte("php")
			h.msg = line[len(timestamp)+len("] "):]
			return true
		}

	case hasPrefix(line, "dovecot: "):
		return h.parseDovecot1(line[len("dovecot: "):])

	case line[0] == ' ':
		// Only metalog's repeat notice may follow leading spaces. Exim copies the headers of a rejected message to its
		// reject log, and those lines can also begin with spaces.
		count, ok := cutPrefix(bytes.TrimLeft(line, " "), "- Last output repeated ")
		return ok && h.parseMetalogRepeated(count)

	case matchesLayout(line, "0000 ??? ?0 00:00:00"):
		return p.parseYearFirst(line, h)

	case isDigit(line[0]):
		if timestamp, rest, ok := cutWithin(line, " ", 24); ok && len(timestamp) >= 10 {
			h.timestampKind = timestampUnix
			h.timestamp = timestamp
			return p.parseHostAndTag(rest, h)
		}
	}

	// A line that has matched none of those forms may begin with the name of a day or a month.
	if p.parseWeekdayFirst(line, h) {
		return true
	}
	return p.parseMonthFirst(line, h)
}

// parseWithPriority parses a syslog line that begins with a numeric priority such as "<22>", starting after the "<".
func (p *headerParser) parseWithPriority(text []byte, h *header) bool {
	priority, text := cutLeading(text, isDigit, 3)
	text, ok := cutPrefix(text, ">")
	if !ok || len(priority) == 0 {
		return false
	}

	text, isRFC5424 := cutPrefix(text, "1 ")
	if !isRFC5424 {
		return !hasPrefix(text, "<") && p.parse(text, h)
	}

	timestamp, text, _ := cutSpace(text)
	host, text, ok := cutSpace(text)
	if !ok {
		return false
	}

	h.timestampKind = timestampISO
	h.timestamp = timestamp
	if string(timestamp) == "-" {
		h.timestampKind = timestampNone
	}
	h.host = p.hostHash(host)
	return h.parseRFC5424Fields(text)
}

// parseMonthFirst parses a line that begins with "Mmm d HH:MM:SS[.f...]". The month name may be localized, because
// journalctl uses the caller's locale. The day may have one digit.
func (p *headerParser) parseMonthFirst(text []byte, h *header) bool {
	name := firstWord(truncate(text, 24))
	month := parseMonth(name)
	if len(name) != 3 || month == noMonth {
		month = parseLocalizedMonth(name, h.readTime)
	}

	dayAndTime := bytes.TrimLeft(text[len(name):], " ")
	day, rest := cutLeading(dayAndTime, isDigit, 2)
	if month == noMonth || len(day) == 0 || !matchesLayout(rest, " ??:??:????") {
		return false
	}

	rest = rest[len(" HH:MM:SS"):]
	if fraction, ok := cutPrefix(rest, "."); ok {
		rest = skipLeading(fraction, isDigit, 9)
	}
	if !hasPrefix(rest, " ") {
		return false
	}

	// Rewrite the timestamp with an English month name and a padded day.
	clock := dayAndTime[len(day) : len(dayAndTime)-len(rest)]
	h.timestampKind = timestampBSD
	h.timestamp = fmt.Appendf(p.timestampBuf[:0], "%.3s %2s%s", month, day, clock)
	return p.parseHostAndTag(rest[1:], h)
}

// parseYearFirst parses "YYYY Mmm dd HH:MM:SS[.f...] host ...". The day may be padded with a space.
func (p *headerParser) parseYearFirst(text []byte, h *header) bool {
	year := text[:len("YYYY")]
	month := parseMonth(text[len("YYYY "):])
	day, _ := parseCount(trimPrefix(text[len("YYYY Mmm "):], " "))
	clock, rest, ok := cutWithin(text[len("YYYY Mmm dd "):], " ", len("HH:MM:SS.fffffffff "))
	if month == noMonth || !ok {
		return false
	}

	h.timestampKind = timestampISO
	h.timestamp = fmt.Appendf(p.timestampBuf[:0], "%s-%02d-%02dT%s", year, month, day, clock)
	return p.parseHostAndTag(rest, h)
}

// parseWeekdayFirst parses "Www YYYY-MM-DD HH:MM:SS[.f...] ZONE host ...". Any ZONE other than "UTC" is assumed to be
// the local time zone.
func (p *headerParser) parseWeekdayFirst(text []byte, h *header) bool {
	dateOffset := wordLen(truncate(text, 16)) + 1
	if dateOffset < 3 || dateOffset > len(text) {
		return false
	}
	text = text[dateOffset:]

	timestampLen := isoTimestampLen(text)
	if timestampLen == 0 || timestampLen > len("YYYY-MM-DD HH:MM:SS.fffffffff") {
		return false
	}
	hasNumericZone := hasAnyPrefix(text[timestampLen-len("+0000"):], "+", "-")
	zone, rest, ok := cutSpace(text[timestampLen+1:])
	if hasNumericZone || !ok || len(zone) > len("+00:00") {
		return false
	}

	// Rewrite the timestamp in the layout of RFC 3339.
	h.timestampKind = timestampISO
	h.timestamp = append(p.timestampBuf[:0], text[:timestampLen]...)
	h.timestamp[len(time.DateOnly)] = 'T'
	if string(zone) == "UTC" {
		h.timestamp = append(h.timestamp, 'Z')
	}
	return p.parseHostAndTag(rest, h)
}

// parseTAI64N parses "@4000000065e2f3a01234abcd service: ...", the format of multilog and svlogd.
func (p *headerParser) parseTAI64N(b []byte, h *header) bool {
	const labelLen = 24
	label, rest := cutLeading(b[1:], isHex, labelLen)
	rest, ok := cutPrefix(rest, " ")
	if !ok || len(label) != labelLen || len(rest) < 8 {
		return false
	}

	h.timestampKind = timestampTAI
	h.timestamp = b[:1+labelLen]
	return p.parseHostAndTag(rest, h)
}

// parseDovecot1 parses "Mmm dd HH:MM:SS Info: service: ...", the log file format of Dovecot 1.
func (h *header) parseDovecot1(text []byte) bool {
	if len(text) < 24 {
		return false
	}

	timestampLen := len(time.Stamp)
	h.timestampKind = timestampBSD
	if isDigit(text[0]) {
		timestampLen = isoTimestampLen(text)
		h.timestampKind = timestampISO
	}
	if timestampLen == 0 || text[timestampLen] != ' ' {
		return false
	}
	h.timestamp = text[:timestampLen]

	text, ok := cutLogLevel(text[timestampLen+1:])
	if !ok || !hasDovecotService(text) {
		return false
	}

	h.ownLogOf = Dovecot
	h.msg = text
	return true
}

// parseMetalogRepeated parses the count at the end of metalog's "- Last output repeated {N times|twice} -". That line
// has no timestamp, so the previous line's timestamp applies.
func (h *header) parseMetalogRepeated(b []byte) bool {
	n, rest := parseCount(b)
	if string(b) == "twice -" {
		n, rest = 1, []byte(" times -") // metalog writes "twice" for a single repetition
	}

	h.timestampKind = timestampNone
	h.repeatCount = n
	h.isRepeatNotice = true
	return n > 0 && string(rest) == " times -"
}

// timeZoneLen returns the length of a time zone such as " +hhmm", "+hh:mm" or "Z", including a leading space. It
// returns 0 unless a space follows the zone.
func timeZoneLen(text []byte) int {
	zone := trimPrefix(text, " ")
	offset, hasSign := cutAnyPrefix(zone, "+", "-")
	isNumeric := hasSign && (matchesLayout(offset, "0000 ") || matchesLayout(offset, "00:00 "))
	if !isNumeric && !hasPrefix(zone, "Z ") {
		return 0
	}

	// A numeric zone without a colon must be followed by more text.
	if isNumeric && len(zone) == len("+hhmm ") {
		return 0
	}
	return len(text) - len(skipWord(zone))
}

// hasHostAndTag reports whether text begins with the syslog prefix "host tag[pid]: " of a known mail program. This
// distinguishes syslog lines from lines in Exim's own files, which have the same timestamp format. No Exim message has
// such a tag as its second word, unless an administrator uses logwrite to put client text there.
func hasHostAndTag(text []byte) bool {
	if hasEximMessageID(text) {
		return false
	}

	host, rest := cutLeading(text, func(c byte) bool { return isHostByte(c) || c == ':' }, maxHostLen+1)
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
func skipTagPadding(text []byte) []byte {
	text = bytes.TrimLeft(text, " ")
	rest, ok := cutPrefix(text, "[ID ")
	if !ok {
		return text
	}

	id, rest := cutLeading(rest, isDigit, 10)
	if len(id) == 0 || !hasPrefix(rest, " ") {
		return text
	}

	isPriorityByte := func(c byte) bool { return isAlnum(c) || c == '.' }
	if rest, ok = cutPrefix(skipLeading(rest[1:], isPriorityByte, 24), "] "); !ok {
		return text
	}
	return rest
}

// parseRFC5424Fields parses the part of an RFC 5424 syslog line after the host: APP-NAME, PROCID, MSGID,
// STRUCTURED-DATA and MSG.
func (h *header) parseRFC5424Fields(text []byte) bool {
	// If a field is missing, text is nil from there on.
	tag, text, _ := cutSpace(text)
	pid, text, _ := cutSpace(text)
	_, text, _ = cutSpace(text)
	msg, ok := cutPrefix(skipStructuredData(text), " ")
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
// nil if text begins with neither, or if nothing follows.
func skipStructuredData(text []byte) []byte {
	if rest, ok := cutPrefix(text, "-"); ok {
		return rest
	}
	if !hasPrefix(text, "[") {
		return nil
	}

	quoted := false
	for i := 1; i < len(text); i++ {
		switch {
		case text[i] == '"':
			quoted = !quoted
		case text[i] == '\\' && quoted:
			i++
		case text[i] == ']' && !quoted && !hasPrefix(text[i+1:], "["):
			return text[i+1:]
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
