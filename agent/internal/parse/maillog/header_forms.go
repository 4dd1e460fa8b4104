package maillog

import "bytes"

// This file reads the headers that few logs have.

var phpTag = []byte("php")

// longStamp is the longest stamp that record.stamp holds: "2026-03-02T10:00:00.123456789Z", and one byte to spare.
const longStamp = 31

// otherForm reads lines that begin with
//
//   - "<PRI>", or "<PRI>1 " (RFC 5424);
//   - "{" (journalctl -o json, see record);
//   - "Mmm dd HH:MM:SS.ffffff", a day of one digit without a blank in front, or a month in another language (monthFirst);
//   - "Www YYYY-MM-DD HH:MM:SS[.f...] ZONE" (journalctl -o short-full);
//   - seconds since 1970, or TAI64N;
//   - "dovecot: Mmm dd HH:MM:SS Info: service: ..." (a file that Dovecot 1 writes);
//   - "[24-Dec-2026 01:02:03 UTC] mail() on " (a file that PHP writes);
//   - a byte order mark from an editor, or zero bytes from a power failure;
//   - "                - Last output repeated N times -" (metalog).
func (r *headers) otherForm(b []byte, h *header) bool {
	if len(b) < 8 {
		return false
	}
	switch c := b[0]; {
	case c == '{':
		return r.record.split(b, h) && r.named(h)
	case c == '<':
		return r.withPriority(b, h)
	case c == '@':
		return r.tai64n(b, h)
	case c == 0:
		b = bytes.TrimLeft(b, "\x00")
		return len(b) > 0 && b[0] != 0xef && r.read(b, h)
	case c == 0xef:
		if m, ok := cut(b, "\xef\xbb\xbf"); ok {
			return !has(m, "\xef\xbb\xbf") && r.read(m, h)
		}
	case c == '[':
		if i := bytes.Index(b[:min(len(b), 80)], []byte("] mail() on [")); i > 0 {
			h.tag, h.msg, h.count, h.role = phpTag, b[i+2:], 1, role{}
			return true
		}
	case c == 'd' && has(b, "dovecot: "):
		return h.dovecot1(b[len("dovecot: "):])
	case c == ' ':
		// Nothing else may follow the blanks. Exim adds the header of a refused message to its reject log, and its lines may
		// begin with blanks too.
		m, ok := cut(bytes.TrimLeft(b, " "), "- Last output repeated ")
		return ok && h.metalogRepeated(m)
	case isDigit(c):
		if i := bytes.IndexByte(b[:min(len(b), 24)], ' '); i >= 10 {
			h.kind, h.stamp = stampUnix, b[:i]
			return r.program(b, i+1, h)
		}
	}
	return r.weekdayFirst(b, h) || r.monthFirst(b, h)
}

// named looks up the tag of a journal record.
func (r *headers) named(h *header) bool {
	h.role = roleOf(h.tag)
	return true
}

// withPriority reads what follows "<PRI>".
func (r *headers) withPriority(b []byte, h *header) bool {
	n := 1 + run(b[1:], aDigit, 3)
	if n == 1 || b[n] != '>' {
		return false
	}
	b = b[n+1:]
	if c, ok := cut(b, "1 "); ok {
		stamp, c, ok := cutSpace(c)
		if !ok {
			return false
		}
		host, c, ok := cutSpace(c)
		if !ok {
			return false
		}
		if h.kind, h.stamp = stampISO, stamp; string(stamp) == "-" {
			h.kind = stampNone
		}
		h.host = r.hostHash(host)
		return r.fields(c, false, h)
	}
	return len(b) > 0 && b[0] != '<' && r.read(b, h)
}

// monthFirst reads "Mmm d HH:MM:SS[.f...]". The month may be in another language, because journalctl writes it in the
// language of its caller. The day may have one digit.
func (r *headers) monthFirst(b []byte, h *header) bool {
	n := blank(b[:min(len(b), 24)])
	month := monthOf(b)
	if n != 3 || month == 0 {
		if month = foreignMonth(b[:n], h.ref); month == 0 {
			return false
		}
	}
	for n < len(b) && b[n] == ' ' {
		n++
	}
	day := run(b[n:], aDigit, 2)
	if day == 0 || len(b) < n+day+len(" HH:MM:SS x") || b[n+day] != ' ' || b[n+day+3] != ':' || b[n+day+6] != ':' {
		return false
	}
	s := append(append(r.record.stamp[:0], monthNames[3*month-3:3*month]...), ' ')
	if day == 1 {
		s = append(s, ' ')
	}
	end := n + day + len(" HH:MM:SS")
	if b[end] == '.' {
		end += 1 + run(b[end+1:], aDigit, 9)
	}
	if end >= len(b) || b[end] != ' ' {
		return false
	}
	h.kind, h.stamp = stampBSD, append(s, b[n:end]...)
	return r.program(b, end+1, h)
}

// weekdayFirst reads "Www YYYY-MM-DD HH:MM:SS[.f...] ZONE host ...". ZONE is "UTC" or the name of the zone where it was
// printed. That is taken to be our own zone.
func (r *headers) weekdayFirst(b []byte, h *header) bool {
	i := blank(b[:min(len(b), 16)]) + 1
	if i < 3 || i+20 > len(b) || !isDigit(b[i]) {
		return false
	}
	n := stampLen(b[i:])
	if n < 19 || n > 29 || b[i+n-5] == '+' || b[i+n-5] == '-' {
		return false
	}
	s := append(r.record.stamp[:0], b[i:i+n]...)
	s[10] = 'T'
	zone, _, ok := cutSpace(b[i+n+1:])
	if !ok || len(zone) > 6 {
		return false
	}
	if string(zone) == "UTC" {
		s = append(s, 'Z')
	}
	h.kind, h.stamp = stampISO, s
	return r.program(b, i+n+1+len(zone)+1, h)
}

// tai64n reads "@4000000065e2f3a01234abcd service: ...", the stamp of multilog and svlogd.
func (r *headers) tai64n(b []byte, h *header) bool {
	if len(b) < 34 || b[25] != ' ' || run(b[1:], aHex, 24) != 24 {
		return false
	}
	h.kind, h.stamp = stampTAI, b[:25]
	return r.program(b, 26, h)
}

// dovecot1 reads "Mmm dd HH:MM:SS Info: service: ...".
func (h *header) dovecot1(b []byte) bool {
	if len(b) < 24 {
		return false
	}
	n := 15
	h.kind = stampBSD
	if isDigit(b[0]) {
		n = stampLen(b)
		h.kind = stampISO
	}
	if n == 0 || b[n] != ' ' {
		return false
	}
	h.stamp, b = b[:n], b[n+1:]
	b, ok := level(b)
	if !ok || !dovecotService(b) {
		return false
	}
	h.mta, h.msg, h.count = Dovecot, b, 1
	return true
}

// metalogRepeated reads "{N times|twice} -". The line has no stamp, so the time of the line before holds.
func (h *header) metalogRepeated(b []byte) bool {
	n, rest := repetitions(b)
	if string(b) == "twice -" {
		n, rest = 1, []byte(" times -")
	}
	h.kind, h.count, h.again = stampNone, n, true
	return n > 0 && string(rest) == " times -"
}

// zoneLen is the length of a zone that a blank follows: " +hhmm", "+hh:mm", "Z" and so on. A blank in front counts.
func zoneLen(b []byte) int {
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

// hostAndTag says that b begins with "host tag[pid]: " of a known program. Exim's own files have the same stamp in front,
// but no message of Exim has that in its second word. The exception is an administrator who logs a client's text behind a
// word of his own (logwrite).
func hostAndTag(b []byte) bool {
	if messageID(b) > 0 {
		return false
	}
	n := run(b, aHost, 256)
	for n < len(b) && n < 256 && (isHost(b[n]) || b[n] == ':') {
		n++
	}
	if n == 0 || n == len(b) || b[n] != ' ' {
		return false
	}
	word, rest, ok := cutSpace(b[n+1:])
	if ok && priority(word, false) {
		word, _, ok = cutSpace(rest)
	}
	if !ok || !bytes.HasSuffix(word, []byte("]:")) {
		return ok && string(word) == "dovecot:" // which has no number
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
	return mtaOf(word[:i]) != Auto
}

// afterTag skips what may stand between a tag and the message: more blanks, if both the template and the message bring
// one, and "[ID 197553 mail.info] " (Solaris).
func afterTag(b []byte) []byte {
	for len(b) > 0 && b[0] == ' ' {
		b = b[1:]
	}
	c, ok := cut(b, "[ID ")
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
	if c, ok = cut(c[n:], "] "); !ok {
		return b
	}
	return c
}

// fields reads "app procid msgid sd msg" of RFC 5424. sysklogd writes that to files too, without the "<PRI>1" in front.
// With strict, procid must be a number.
func (r *headers) fields(b []byte, strict bool, h *header) bool {
	var f [3][]byte
	for i := range f {
		var ok bool
		if f[i], b, ok = cutSpace(b); !ok {
			return false
		}
	}
	if strict && string(f[1]) != "-" && run(f[1], aDigit, 10) != len(f[1]) {
		return false
	}
	b, ok := structured(b)
	if !ok || len(b) < 2 || b[0] != ' ' {
		return false
	}
	b = bytes.TrimPrefix(b[1:], []byte("\xef\xbb\xbf"))
	if len(b) > 0 && b[0] == ' ' { // rsyslog keeps the blank that followed the tag
		b = b[1:]
	}
	h.tag, h.pid, h.msg = f[0], f[1], b
	h.role = roleOf(h.tag)
	h.repeat()
	return true
}

// structured skips the structured data of RFC 5424: "-", or one or more of "[id name="value" ...]".
func structured(b []byte) ([]byte, bool) {
	if c, ok := cut(b, "-"); ok {
		return c, true
	}
	if len(b) == 0 || b[0] != '[' {
		return nil, false
	}
	for len(b) > 0 && b[0] == '[' {
		i, quoted := 1, false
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

// priority says whether a word is a facility and level: "mail.info" (BusyBox), "<mail.info>" or "<2.6>" (syslogd -v of
// FreeBSD). Without both, "info" alone will do, which templates of syslog-ng write. A host may have such a name.
func priority(word []byte, both bool) bool {
	if n := len(word); n > 2 && word[0] == '<' && word[n-1] == '>' {
		return n < 26
	}
	i := bytes.IndexByte(word, '.')
	if i < 0 {
		return !both && oneOf(word, levels[:])
	}
	return oneOf(word[:i], facilities[:]) && oneOf(word[i+1:], levels[:])
}

func oneOf(word []byte, of []string) bool {
	for _, s := range of {
		if string(word) == s {
			return true
		}
	}
	return false
}

var (
	levels     = [...]string{"info", "warn", "warning", "notice", "err", "error", "crit", "debug", "alert", "emerg", "panic"}
	facilities = [...]string{"mail", "daemon", "auth", "authpriv", "user", "syslog", "local0", "local1", "local2", "local3", "local4", "local5", "local6",
		"local7", "kern", "cron", "lpr", "news", "uucp", "ftp", "ntp", "security", "console"}
)
