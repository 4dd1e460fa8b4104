package maillog

import "bytes"

// With the option suppress(), syslog-ng replaces the repetitions of a line with a notice:
//
//	mx postfix/smtpd[7]: warning: unknown[192.0.2.7]: SASL LOGIN authentication failed: ...
//	mx postfix/smtpd[412]: Last message 'warning: unknown[192' repeated 9 times, suppressed by syslog-ng on mx
//
// The notice directly follows the line, and has its host and program and the start of its message. The PID is that of
// syslog-ng, or is missing. See log_writer_emit_suppress_summary in syslog-ng's lib/logwriter.c.

// quotedMessageLen is the number of bytes of the message that the notice quotes.
const quotedMessageLen = 20

// A suppressibleLine holds what a notice of syslog-ng repeats from the line before it.
type suppressibleLine struct {
	tag   []byte // empty if no notice is accepted
	start [quotedMessageLen]byte
}

// record remembers a line of a mail server.
//
// Unlike other repeat notices, this one stands in the place of the program's own message. It is therefore not accepted
// where a client may control the start of the next message: after a line that a logger may have split, and in the
// output of a format's program, which may not escape line breaks.
func (l *suppressibleLine) record(h *header, mta MTA) {
	l.tag = l.tag[:0]
	isFormatOutput := mta == Format && h.ownLogOf == Format
	if isFormatOutput || len(h.msg) < quotedMessageLen || len(h.msg)+h.trimmedSpaces > maxUntruncatedLen {
		return
	}

	l.tag = append(l.tag, h.tag...)
	l.start = [quotedMessageLen]byte(h.msg)
}

// matchNotice turns h into a repeat notice if it is syslog-ng's notice about l.
func (l *suppressibleLine) matchNotice(h *header) {
	rest, ok := cutPrefix(h.msg, "Last message '")
	if !ok || len(l.tag) == 0 || !bytes.Equal(h.tag, l.tag) {
		return
	}

	rest, quotesLine := bytes.CutPrefix(rest, l.start[:])
	rest, ok = cutPrefix(rest, "' repeated ")
	n, rest := parseCount(rest)
	if !quotesLine || !ok || n == 0 || !hasPrefix(rest, " times, suppressed by syslog-ng on ") {
		return
	}

	l.tag = l.tag[:0] // a line has only one notice
	h.tag = nil
	h.pid = nil
	h.role = tagRole{}
	h.msg = nil
	h.repeatCount = n
	h.isRepeatNotice = true
}
