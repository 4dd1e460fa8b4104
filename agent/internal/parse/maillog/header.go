package maillog

import (
	"bytes"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

// A header is a line taken apart, with what its mail server's reader needs to know beside the message.
type header struct {
	kind  stampKind
	stamp []byte
	ref   time.Time // when the line was read
	host  uint64    // hash of the host name; 0 for none
	tag   []byte    // postfix/submission/smtpd
	pid   []byte    // may be empty
	role  role      // what the tag says
	mta   MTA       // set if the shape of the line names the server; else the tag does
	msg   []byte
	count int    // 1, or N of "message repeated N times"
	again bool   // "last message repeated N times": there is no tag and no message
	log   uint32 // the log that the line stands in, see Parser.Switch

	blanks int  // taken off the end of the line
	cut    bool // journald took blanks off the message, or more
	column bool // a facility and level stood in front of the tag or host

	lines format.Lines // patterns for a program that has no reader here
	exim  eximStart    // what a message of Exim begins with, if ownFile has looked
	login report       // who reports a failed login, see logins
}

// headers takes lines apart.
type headers struct {
	seed   uint64
	clock  clock
	record record
	known  map[string]writtenBy
}

// writtenBy is what "host tag" in front of "[pid]: " says. Most lines have one of a dozen.
type writtenBy struct {
	host uint64
	tag  int // where the tag begins
	role role
}

// These bound headers.known. A syslog server has many hosts, and a local user may write under any tag.
const (
	mostKnown    = 4096
	longestKnown = 128 // bytes
)

// read takes a line apart: the stamp, "host tag[pid]: ", and the message. Everything in front of the message is written by
// syslogd and the mail server. So blanks separate reliably, and every part has its place: nothing is searched for.
//
// The common forms are here, the rare ones in header_forms.go.
func (r *headers) read(b []byte, h *header) bool {
	if n := len(b); n > 0 && b[n-1] <= ' ' {
		b = h.trim(b)
	}
	if len(b) < 24 { // the shortest is "Mmm dd HH:MM:SS exim: x"
		return r.otherForm(b, h)
	}
	switch {
	case b[3] == ' ' && b[6] == ' ' && b[9] == ':' && b[12] == ':' && b[15] == ' ' && isUpper(b[0]): // Mmm dd HH:MM:SS
		if monthOf(b) == 0 {
			return r.monthFirst(b, h)
		}
		h.kind, h.stamp = stampBSD, b[:15]
		return r.program(b, 16, h)
	case b[4] == '-' && isDigit(b[0]):
		if b[10] == ' ' {
			return r.ownFile(b, h)
		}
		n := 16 + blank(b[16:min(len(b), 40)]) // 2026-03-02T10:00:00[.ffffff](Z|+hh:mm)
		if n == len(b) || b[n] != ' ' {
			return false
		}
		h.kind, h.stamp = stampISO, b[:n]
		return r.program(b, n+1, h)
	}
	return r.otherForm(b, h)
}

// maxTrim is how many blanks at the end of a line are taken off. Templates of syslogds write one or two. More of them are
// the client's, and without them a line that syslogd has cut would look like a whole one.
const maxTrim = 8

// trim takes off the end of the line and the blanks in front of it. The blank behind a last colon stays, because the text
// behind it may be empty.
func (h *header) trim(b []byte) []byte {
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
	if h.blanks = len(b) - n; h.blanks > maxTrim {
		h.blanks = 0
	}
	return b[:len(b)-h.blanks]
}

// program reads what follows the stamp, from position at on: a host, or what may stand in its place, and the tag.
func (r *headers) program(b []byte, at int, h *header) bool {
	m := b[at:]
	i := max(0, bytes.IndexByte(m, '['))
	x, known := r.known[string(m[:i])]
	if known {
		if n := i + 1 + run(m[i+1:], aDigit, 10); has(m[n:], "]: ") && len(m) > n+3 {
			h.host, h.tag, h.pid, h.role = x.host, m[x.tag:i], m[i+1:n], x.role
			h.behindTag(m[n+3:])
			return true
		}
	}
	n := blank(m)
	if n == 0 || n == len(m) {
		return false
	}
	if dovecotOwn(m) {
		h.mta, h.msg, h.count = Dovecot, m, 1
		return true
	}
	switch word := m[:n]; {
	case !h.column && priority(word, true): // FreeBSD's syslogd -v, and BusyBox where it writes no host
		h.column = true
		return r.program(b, at+n+1, h)
	case word[0] == '[' && word[n-1] == ']' && !isAddress(word[1:n-1]):
		// metalog writes "[tag] message". Behind a host in brackets, which is an address, a tag follows.
		h.tag, h.msg, h.count = word[1:n-1], m[n+1:], 1
		h.role = roleOf(h.tag)
		return true
	case word[n-1] == ':' && !isAddress(word): // no host, only "tag:"
		return r.tag(b, at, h)
	default:
		h.host = r.hostHash(word)
		if !r.tag(b, at+n+1, h) {
			return false
		}
		if !known && !h.column && len(h.pid) > 0 && n+1+len(h.tag) == i && i <= longestKnown {
			if r.known == nil || len(r.known) == mostKnown {
				r.known = map[string]writtenBy{}
			}
			r.known[string(m[:i])] = writtenBy{h.host, n + 1, h.role}
		}
		return true
	}
}

// isAddress tells the host "2001:db8::" from the tag "dovecot:".
func isAddress(word []byte) bool {
	_, ok := parseAddr(word)
	return ok
}

// tag reads "tag[pid]: message" or "tag: message", from position at on.
func (r *headers) tag(b []byte, at int, h *header) bool {
	end := at + blank(b[at:])
	if end+1 >= len(b) || end < at+2 || b[end-1] != ':' {
		return r.noTag(b, at, end, h)
	}
	tag, pid := b[at:end-1], []byte(nil)
	if n := len(tag) - 1; tag[n] == ']' {
		i := bytes.LastIndexByte(tag, '[')
		if i <= 0 {
			return false
		}
		tag, pid = tag[:i], tag[i+1:n]
	}
	h.tag, h.pid, h.role = tag, pid, roleOf(tag)
	h.behindTag(b[end+1:])
	return true
}

// hostHash is the hash of a host, 0 for none.
func (r *headers) hostHash(host []byte) uint64 {
	if len(host) == 0 {
		return 0
	}
	return max(1, hash(^r.seed, host, true))
}

// behindTag notes the message, which is not empty.
func (h *header) behindTag(b []byte) {
	h.msg, h.count = b, 1
	if c := b[0]; c == 'm' || c == ' ' || c == '[' {
		h.msg = afterTag(b)
		h.repeat()
	}
}

// noTag reads what may follow the host in place of "tag[pid]: message".
func (r *headers) noTag(b []byte, at, end int, h *header) bool {
	if n, ok := lastRepeated(b[at:]); ok {
		h.count, h.again = n, true
		return true
	}
	if end < len(b) && !h.column && priority(b[at:end], false) {
		h.column = true
		return r.tag(b, end+1, h)
	}
	if end-at == maxSentTag && end+1 < len(b) && r.cutTag(b[at:end], h) {
		h.behindTag(b[end+1:])
		return true
	}
	return h.kind == stampISO && r.fields(b[at:], true, h)
}

// maxSentTag is how many characters of "tag[pid]:" rsyslog sends to another host. It cuts off the rest, as RFC 3164 asks.
const maxSentTag = 32

// cutTag reads "postfix/submission/smtpd[123456]", which has lost its colon or more. Only Postfix has tags as long as that.
//
// The bad case: the pid may have lost digits too, so that a few processes of one service share it. Then what a filter in front
// of the queue refuses (see postfix.proxied) may count for another client who has logged in there.
func (r *headers) cutTag(word []byte, h *header) bool {
	tag, pid, _ := bytes.Cut(word, []byte("["))
	pid = pid[:run(pid, aDigit, len(pid))]
	role := roleOf(tag)
	if role.mta != Postfix || role.daemon == unread || len(word)-len(tag)-len(pid) > len("[]") {
		return false
	}
	h.tag, h.pid, h.role = tag, pid, role
	return true
}

// ownFile reads "YYYY-MM-DD HH:MM:SS[.mmm][ +zzzz] ...". Exim writes its log files so. Dovecot (log_timestamp) and the
// templates of syslogds may do so too.
func (r *headers) ownFile(b []byte, h *header) bool {
	n := stampLen(b)
	if n == 0 {
		return false
	}
	h.kind, h.stamp, h.count = stampISO, b[:n], 1
	m := b[n+1:]
	own := h.eximPid(m) // no other program writes one there
	h.exim = eximStartOf(own)
	if h.exim.form == startsOther && len(own) == len(m) && !eximOwn(m) {
		if dovecotOwn(m) {
			h.mta, h.msg = Dovecot, m
			return true
		}
		if hostAndTag(m) {
			h.exim = eximStart{}
			return r.program(b, n+1, h)
		}
	}
	// All other lines are Exim's. It writes no tag, but its messages begin with words of their own.
	h.mta, h.msg = Exim, own
	return true
}

// eximPid skips "[pid] " (log_selector +pid).
func (h *header) eximPid(b []byte) []byte {
	if len(b) < 4 || b[0] != '[' {
		return b
	}
	n := 1 + run(b[1:], aDigit, 11)
	if n == 1 || n+1 >= len(b) || b[n] != ']' || b[n+1] != ' ' {
		return b
	}
	h.pid = b[1:n]
	return b[n+2:]
}

// lastRepeated reads "last message repeated N times", which older syslogds write.
func lastRepeated(b []byte) (int, bool) {
	b, ok := cut(b, "last message repeated ")
	if !ok {
		return 0, false
	}
	n, b := repetitions(b)
	return n, n > 0 && (string(b) == " times" || string(b) == " time")
}

// repeat unpacks rsyslog's "message repeated N times: [ msg]".
func (h *header) repeat() {
	h.count = 1
	b, ok := cut(h.msg, "message repeated ")
	if !ok {
		return
	}
	n, b := repetitions(b)
	b, ok = cut(b, " times: [ ")
	if !ok || n == 0 || len(b) == 0 || b[len(b)-1] != ']' {
		return
	}
	h.count, h.msg = n, b[:len(b)-1]
}

// repetitions reads a number of up to seven digits.
func repetitions(b []byte) (n int, rest []byte) {
	i := 0
	for i < len(b) && isDigit(b[i]) && i < 7 {
		n = n*10 + int(b[i]-'0')
		i++
	}
	return n, b[i:]
}
