package maillog

// With the option suppress(), syslog-ng replaces the repetitions of a line with a notice:
//
//	mx postfix/smtpd[7]: warning: unknown[192.0.2.7]: SASL LOGIN authentication failed: ...
//	mx postfix/smtpd[412]: Last message 'warning: unknown[192' repeated 9 times, suppressed by syslog-ng on mx
//
// The notice directly follows the line, and has its host and program and the start of its message. The PID is that of
// syslog-ng, or is missing. See log_writer_emit_suppress_summary in syslog-ng's lib/logwriter.c.

// quotedMessageLen is the number of bytes of the message that the notice quotes.
const quotedMessageLen = 20

// A suppressibleLine is a hash of what a notice of syslog-ng repeats from the line before it: the tag, and the start of
// the message. It is 0 if no notice is accepted.
type suppressibleLine uint64

func hashQuotedText(tag, msg []byte) suppressibleLine {
	return suppressibleLine(hash(hash(0, tag), msg[:quotedMessageLen]))
}

// record remembers a line of a mail server.
//
// Unlike other repeat notices, this one stands in the place of the program's own message. It is therefore not accepted
// where a client may control the start of the next message: after a line that a logger may have split, and in the
// output of a format's program, which may not escape line breaks.
func (l *suppressibleLine) record(h *header, mta MTA) {
	*l = 0
	isFormatOutput := mta == Format && h.ownLogOf == Format
	isTooShort := len(h.tag) == 0 || len(h.msg) < quotedMessageLen
	if isFormatOutput || isTooShort || len(h.msg)+h.trimmedSpaces > maxUntruncatedLen {
		return
	}

	*l = hashQuotedText(h.tag, h.msg)
}

// matchNotice turns h into a repeat notice if it is syslog-ng's notice about l.
func (l *suppressibleLine) matchNotice(h *header) {
	rest, ok := cutPrefix(h.msg, "Last message '")
	if !ok || len(rest) < quotedMessageLen || hashQuotedText(h.tag, rest) != *l {
		return
	}

	rest, ok = cutPrefix(rest[quotedMessageLen:], "' repeated ")
	n, rest := parseCount(rest)
	if !ok || n == 0 || !hasPrefix(rest, " times, suppressed by syslog-ng on ") {
		return
	}

	*l = 0 // a line has only one notice
	h.tag = nil
	h.pid = nil
	h.role = tagRole{}
	h.msg = nil
	h.repeatCount = n
	h.isRepeatNotice = true
}
