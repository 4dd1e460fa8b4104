package maillog

import (
	"time"

	"github.com/mxshield/mxshield/agent/parse/format"
)

// This file decides what a line proves about its log. Any line of a mail server proves that the server's log is read,
// whether or not it is an event. For example, Exim's "Message is frozen" names no client, but shows that the file is
// Exim's log.
//
// That the log shows the server's clients needs more proof, because a server may write its errors to a separate log.

// Coverage is a set of facts that lines prove about their log. It is 0 for the lines of unknown programs.
type Coverage uint8

// These are the facts in a Coverage.
const (
	// CoversMail means that a line is from a part of the mail system. All other facts imply it.
	CoversMail Coverage = 1 << iota
	// CoversSMTP means that a line is from an SMTP server, in a log that shows its clients.
	CoversSMTP
	// CoversMailboxes means that a line is from an IMAP or POP3 server, in a log that shows its clients.
	CoversMailboxes
	// OmitsMailboxes means that a line is from an IMAP or POP3 server that does not log successful sessions.
	OmitsMailboxes
)

// Has reports whether c contains a fact.
func (c Coverage) Has(fact Coverage) bool { return c&fact != 0 }

// Coverage returns what the last parsed line proves about its log.
func (p *Parser) Coverage() Coverage { return p.coverage }

// coverageOf returns what a line proves that has been attributed to a server. If the server is Format, the line must
// have been matched against the patterns.
func (p *Parser) coverageOf(h *header, mta MTA, isEvent bool) Coverage {
	switch mta {
	case Postfix:
		return postfixCoverage(h)
	case Exim:
		// A line with Exim's kind of timestamp and no tag may be from any program, such as dpkg.
		if h.ownLogOf == Exim && !isEvent && !p.exim.isOwnMessage(h.msg) {
			return 0
		}
	case Dovecot:
		// The delivery agents often have a log of their own, which does not show that the logins are read.
		if hasAnyPrefix(h.msg, "lmtp(", "lmtp:", "lda(", "lda:") {
			return CoversMail
		}
		return CoversMail | CoversMailboxes
	case Courier:
		if !isOneOf(h.tag, "courieresmtpd", "courierd", "courieresmtp", "courierlocal", "esmtpd") {
			return CoversMail | CoversMailboxes
		}
	case Format:
		return p.formats.coverageOf(h)
	}
	return CoversMail | CoversSMTP
}

// clientProofSeconds is how long an event proves that its log shows the clients of its server. An upgrade of the server
// may have changed the format since.
const clientProofSeconds = 24 * 60 * 60

// showsClients records a line of a server, and reports whether the log is known to show the clients of that server. A
// log with only errors does not, such as Exim's panic log. Neither does one in a format that yields no events.
func (s *logStream) showsClients(h *header, mta MTA, isEvent bool, at time.Time) bool {
	if mta == Postfix {
		// Each connection yields an event. Its other lines prove nothing, because mail.warn has some events too.
		return isEvent
	}

	isInEximMainLog := mta == Exim && hasPrefix(h.msg, eximQueueRunPrefix)
	if isEvent || isInEximMainLog {
		s.showedClientsAt[mta] = at.Unix()
	}
	return at.Unix()-s.showedClientsAt[mta] < clientProofSeconds
}

// postfixCoverage returns what a line proves whose tag contains a slash or names a companion daemon.
func postfixCoverage(h *header) Coverage {
	switch h.role.daemon {
	case daemonSMTPD, daemonPostscreen:
		// These log every connection. In a chroot, they can lose their log socket while the queue manager keeps its own.
		return CoversMail | CoversSMTP
	case daemonIgnored:
		if !hasPrefix(h.tag, "postfix") { // other programs have a slash in their tag too
			return 0
		}
	}
	return CoversMail
}

// eximQueueRunPrefix begins the first message of a queue run, which Exim writes only to its main log.
const eximQueueRunPrefix = "Start queue run"

// eximRoutinePrefixes begin the messages that Exim logs regularly, and that have neither a message ID nor a client.
var eximRoutinePrefixes = []string{
	eximQueueRunPrefix, "End queue run", "Abandon queue run", "exim 4.", "cwd=",
	"no host name found ", "no IP address found ", "TLS error on connection ", "Warning: No server certificate ",
}

// isOwnMessage reports whether the start of the message that has just been parsed identifies it as Exim's.
func (p *eximParser) isOwnMessage(msg []byte) bool {
	return p.start != eximStartOther || hasAnyPrefix(msg, eximRoutinePrefixes...)
}

// coverageOf returns what the line proves that has just been matched against the patterns in h.
func (p *formatParser) coverageOf(h *header) Coverage {
	definition := p.formatSet.Named(p.match.Format) // the line starts like one of its patterns
	if definition == nil {
		// A syslog tag identifies the program too, and so does the path of a log, unless the operator has chosen it.
		definition = h.patterns.Format()
		hasTag := h.ownLogOf != Format
		if definition == nil || !hasTag && !definition.Shipped {
			return 0
		}
	}

	coverage := CoversMail | CoversSMTP
	switch definition.Mailboxes {
	case format.MailboxesLogged:
		coverage |= CoversMailboxes
	case format.MailboxesUnlogged:
		coverage |= OmitsMailboxes
	}
	return coverage
}
