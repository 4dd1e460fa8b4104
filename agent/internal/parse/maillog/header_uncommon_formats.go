package maillog

import "bytes"

// This file parses the less common log header formats.

var phpTag = []byte("php")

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
	switch c := b[0]; {
	case c == '<':
		return r.parseWithPriority(b, h)
	case c == '@':
		return r.parseTAI64N(b, h)
	case c == 0:
		b = bytes.TrimLeft(b, "\x00")
		return len(b) > 0 && b[0] != 0xef && r.parse(b, h)
	case c == 0xef:
		if m, ok := cutPrefix(b, "\xef\xbb\xbf"); ok {
			return !hasPrefix(m, "\xef\xbb\xbf") && r.parse(m, h)
		}
	case c == '[':
		if i := bytes.Index(b[:min(len(b), 80)], []byte("] mail() on [")); i > 0 {
			h.tag = phpTag
			h.msg = b[i+2:]
			h.repeatCount = 1
			h.role = tagRole{}
			return true
		}
	case c == 'd' && hasPrefix(b, "dovecot: "):
		return h.parseDovecot1(b[len("dovecot: "):])
	case c == ' ':
		// Only metalog's repeat notice may follow leading spaces. Exim copies the headers of a rejected message to its
		// reject log, and those lines can also begin with spaces.
		m, ok := cutPrefix(bytes.TrimLeft(b, " "), "- Last output repeated ")
		return ok && h.parseMetalogRepeated(m)
	case isDigit(c):
		if i := bytes.IndexByte(b[:min(len(b), 24)], ' '); i >= 10 {
			h.timestampKind = timestampUnix
			h.timestamp = b[:i]
			return r.parseHostAndTag(b, i+1, h)
		}
	}
	return r.parseWeekdayFirst(b, h) || r.parseMonthFirst(b, h)
}

// parseWithPriority parses a syslog line that begins with a numeric priority in angle brackets, such as "<22>".
func (r *headerParser) parseWithPriority(b []byte, h *header) bool {
	n := 1 + countLeading(b[1:], classDigit, 3)
	if n == 1 || b[n] != '>' {
		return false
	}
	b = b[n+1:]
	if c, ok := cutPrefix(b, "1 "); ok {
		timestamp, c, ok := cutSpace(c)
		if !ok {
			return false
		}
		host, c, ok := cutSpace(c)
		if !ok {
			return false
		}
		h.timestampKind = timestampISO
		h.timestamp = timestamp
		if string(timestamp) == "-" {
			h.timestampKind = timestampNone
		}
		h.host = r.hostHash(host)
		return r.parseRFC5424Fields(c, false, h)
	}
	return len(b) > 0 && b[0] != '<' && r.parse(b, h)
}

// parseMonthFirst parses a line that begins with "Mmm d HH:MM:SS[.f...]". The month name may be localized, because
// journalctl uses the caller's locale. The day may have one digit.
func (r *headerParser) parseMonthFirst(b []byte, h *header) bool {
	n := wordLen(b[:min(len(b), 24)])
	month := parseMonth(b)
	if n != 3 || month == 0 {
		month = parseLocalizedMonth(b[:n], h.readTime)
		if month == 0 {
			return false
		}
	}
	for n < len(b) && b[n] == ' ' {
		n++
	}
	day := countLeading(b[n:], classDigit, 2)
	if day == 0 || len(b) < n+day+len(" HH:MM:SS x") || b[n+day] != ' ' || b[n+day+3] != ':' || b[n+day+6] != ':' {
		return false
	}
	s := append(append(r.timestampBuf[:0], monthNames[3*month-3:3*month]...), ' ')
	if day == 1 {
		s = append(s, ' ')
	}
	end := n + day + len(" HH:MM:SS")
	if b[end] == '.' {
		end += 1 + countLeading(b[end+1:], classDigit, 9)
	}
	if end >= len(b) || b[end] != ' ' {
		return false
	}
	h.timestampKind = timestampBSD
	h.timestamp = append(s, b[n:end]...)
	return r.parseHostAndTag(b, end+1, h)
}

// parseWeekdayFirst parses "Www YYYY-MM-DD HH:MM:SS[.f...] ZONE host ...". Any ZONE other than "UTC" is assumed to be
// the local time zone.
func (r *headerParser) parseWeekdayFirst(b []byte, h *header) bool {
	i := wordLen(b[:min(len(b), 16)]) + 1
	if i < 3 || i+20 > len(b) || !isDigit(b[i]) {
		return false
	}
	n := isoTimestampLen(b[i:])
	if n < 19 || n > 29 || b[i+n-5] == '+' || b[i+n-5] == '-' {
		return false
	}
	s := append(r.timestampBuf[:0], b[i:i+n]...)
	s[10] = 'T'
	zone, _, ok := cutSpace(b[i+n+1:])
	if !ok || len(zone) > 6 {
		return false
	}
	if string(zone) == "UTC" {
		s = append(s, 'Z')
	}
	h.timestampKind = timestampISO
	h.timestamp = s
	return r.parseHostAndTag(b, i+n+1+len(zone)+1, h)
}

// parseTAI64N parses "@4000000065e2f3a01234abcd service: ...", the format of multilog and svlogd.
func (r *headerParser) parseTAI64N(b []byte, h *header) bool {
	if len(b) < 34 || b[25] != ' ' || countLeading(b[1:], classHex, 24) != 24 {
		return false
	}
	h.timestampKind = timestampTAI
	h.timestamp = b[:25]
	return r.parseHostAndTag(b, 26, h)
}

// parseDovecot1 parses "Mmm dd HH:MM:SS Info: service: ...", the log file format of Dovecot 1.
func (h *header) parseDovecot1(b []byte) bool {
	if len(b) < 24 {
		return false
	}
	n := 15
	h.timestampKind = timestampBSD
	if isDigit(b[0]) {
		n = isoTimestampLen(b)
		h.timestampKind = timestampISO
	}
	if n == 0 || b[n] != ' ' {
		return false
	}
	h.timestamp = b[:n]
	b = b[n+1:]
	b, ok := cutLogLevel(b)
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
	n := 0
	if len(b) > 0 && b[0] == ' ' {
		n = 1
	}
	switch {
	case len(b) > n && b[n] == 'Z':
		n++
	case len(b) > n+6 && (b[n] == '+' || b[n] == '-') && isDigit(b[n+1]) && isDigit(b[n+2]):
		m := n + 3
		if b[m] == ':' {
			m++
		}
		if m+2 >= len(b) || !isDigit(b[m]) || !isDigit(b[m+1]) {
			return 0
		}
		n = m + 2
	default:
		return 0
	}
	if n >= len(b) || b[n] != ' ' {
		return 0
	}
	return n
}

// hasHostAndTag reports whether b begins with the syslog prefix "host tag[pid]: " of a known mail program. This
// distinguishes syslog lines from lines in Exim's own files, which have the same timestamp format. No Exim message has
// such a tag as its second word, unless an administrator uses logwrite to put client text there.
func hasHostAndTag(b []byte) bool {
	if eximMessageIDLen(b) > 0 {
		return false
	}
	n := countLeading(b, classHost, 256)
	for n < len(b) && n < 256 && (isHostByte(b[n]) || b[n] == ':') {
		n++
	}
	if n == 0 || n == len(b) || b[n] != ' ' {
		return false
	}
	word, rest, ok := cutSpace(b[n+1:])
	if ok && isSyslogPriority(word, false) {
		word, _, ok = cutSpace(rest)
	}
	if !ok || !bytes.HasSuffix(word, []byte("]:")) {
		return ok && string(word) == "dovecot:" // Dovecot's tag has no PID
	}
	i := bytes.IndexByte(word, '[')
	if i <= 0 || i+3 > len(word) {
		return false
	}
	for _, c := range word[i+1 : len(word)-2] {
		if !isDigit(c) {
			return false
		}
	}
	return mtaForTag(word[:i]) != Auto
}

// skipTagPadding skips text between the tag and the message: extra spaces, which occur if both the template and the
// message add one, and "[ID 197553 mail.info] " on Solaris.
func skipTagPadding(b []byte) []byte {
	for len(b) > 0 && b[0] == ' ' {
		b = b[1:]
	}
	c, ok := cutPrefix(b, "[ID ")
	if !ok {
		return b
	}
	n := 0
	for n < len(c) && n < 10 && isDigit(c[n]) {
		n++
	}
	if n == 0 || n == len(c) || c[n] != ' ' {
		return b
	}
	n++
	for start := n; n < len(c) && n < start+24 && (isAlnum(c[n]) || c[n] == '.'); {
		n++
	}
	if c, ok = cutPrefix(c[n:], "] "); !ok {
		return b
	}
	return c
}

// parseRFC5424Fields parses the part of an RFC 5424 syslog line after the host: APP-NAME, PROCID, MSGID,
// STRUCTURED-DATA and MSG. sysklogd also writes these fields to files, without the leading "<PRI>1". If strict is set,
// PROCID must be a number or "-".
func (r *headerParser) parseRFC5424Fields(b []byte, strict bool, h *header) bool {
	var f [3][]byte
	for i := range f {
		var ok bool
		if f[i], b, ok = cutSpace(b); !ok {
			return false
		}
	}
	if strict && string(f[1]) != "-" && countLeading(f[1], classDigit, 10) != len(f[1]) {
		return false
	}
	b, ok := skipStructuredData(b)
	if !ok || len(b) < 2 || b[0] != ' ' {
		return false
	}
	b = bytes.TrimPrefix(b[1:], []byte("\xef\xbb\xbf"))
	if len(b) > 0 && b[0] == ' ' { // rsyslog keeps the space that followed the tag
		b = b[1:]
	}
	h.tag = f[0]
	h.pid = f[1]
	h.msg = b
	h.role = roleForTag(h.tag)
	h.expandRepeated()
	return true
}

// skipStructuredData skips RFC 5424 structured data: "-", or one or more "[id name="value" ...]" elements.
func skipStructuredData(b []byte) ([]byte, bool) {
	if c, ok := cutPrefix(b, "-"); ok {
		return c, true
	}
	if len(b) == 0 || b[0] != '[' {
		return nil, false
	}
	for len(b) > 0 && b[0] == '[' {
		i := 1
		quoted := false
		for ; i < len(b); i++ {
			if c := b[i]; c == '"' {
				quoted = !quoted
			} else if c == '\\' && quoted {
				i++
			} else if c == ']' && !quoted {
				break
			}
		}
		if i >= len(b) {
			return nil, false
		}
		b = b[i+1:]
	}
	return b, true
}

// isSyslogPriority reports whether word is a facility and level, such as "mail.info" (BusyBox), "<mail.info>" or
// "<2.6>" (FreeBSD's syslogd -v). If both is false, a bare level such as "info" is also accepted. syslog-ng templates
// write that form, but it could also be a host name.
func isSyslogPriority(word []byte, both bool) bool {
	if n := len(word); n > 2 && word[0] == '<' && word[n-1] == '>' {
		return n < 26
	}
	i := bytes.IndexByte(word, '.')
	if i < 0 {
		return !both && isOneOf(word, syslogLevels[:])
	}
	return isOneOf(word[:i], syslogFacilities[:]) && isOneOf(word[i+1:], syslogLevels[:])
}

// isUpperCaseLevel reports whether word is one of rsyslog's level names in upper case.
func isUpperCaseLevel(word []byte) bool {
	switch string(word) {
	case "DEBUG", "INFO", "NOTICE", "WARNING", "ERR", "CRIT", "ALERT", "EMERG":
		return true
	}
	return false
}

func isOneOf(word []byte, list []string) bool {
	for _, s := range list {
		if string(word) == s {
			return true
		}
	}
	return false
}

var (
	syslogLevels     = [...]string{"info", "warn", "warning", "notice", "err", "error", "crit", "debug", "alert", "emerg", "panic"}
	syslogFacilities = [...]string{"mail", "daemon", "auth", "authpriv", "user", "syslog", "local0", "local1", "local2", "local3", "local4", "local5", "local6",
		"local7", "kern", "cron", "lpr", "news", "uucp", "ftp", "ntp", "security", "console"}
)
