//go:build linux

package main

import (
	"fmt"
	"io"
	"net/netip"
	"time"
)

// A session is an SMTP session with one mail transaction. It is either sent to a server or written to an old log.
type session struct {
	client     netip.Addr
	hostname   string
	isVerified bool // hostname is the client's forward-confirmed reverse DNS name
	sender     string
	recipients []recipient
}

type recipient struct {
	address string
	exists  bool
}

// hits returns the addresses of the recipients that exist.
func (s session) hits() (addresses []string) {
	for _, r := range s.recipients {
		if r.exists {
			addresses = append(addresses, r.address)
		}
	}
	return addresses
}

// commands returns what the client sends.
func (s session) commands() []string {
	commands := []string{"EHLO " + s.hostname, "MAIL FROM:<" + s.sender + ">"}
	for _, r := range s.recipients {
		commands = append(commands, "RCPT TO:<"+r.address+">")
	}
	if len(s.hits()) > 0 {
		commands = append(commands, "DATA", message)
	}
	return append(commands, "QUIT")
}

// A logWriter writes the lines that Postfix logs for sessions.
type logWriter struct {
	out      io.Writer
	host     string
	now      time.Time // of the next lines
	messages int
}

const rejectionFormat = "%[1]s: reject: RCPT from %[2]s: 550 5.1.1 <%[3]s>: Recipient address rejected: " +
	"User unknown in virtual mailbox table; from=<%[4]s> to=<%[3]s> proto=ESMTP helo=<%[5]s>"

func (w *logWriter) logf(program, format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	fmt.Fprintf(w.out, "%s %s postfix/%s[1]: %s\n", w.now.Format(time.Stamp), w.host, program, text)
}

func (w *logWriter) logSession(s session) {
	client := fmt.Sprintf("unknown[%s]", s.client)
	if s.isVerified {
		client = fmt.Sprintf("%s[%s]", s.hostname, s.client)
	}
	w.logf("smtpd", "connect from %s", client)

	// The first accepted recipient creates the queue file.
	const noQueueID = "NOQUEUE"
	queueID := noQueueID
	for _, r := range s.recipients {
		if !r.exists {
			w.logf("smtpd", rejectionFormat, queueID, client, r.address, s.sender, s.hostname)
		} else if queueID == noQueueID {
			w.messages++
			queueID = fmt.Sprintf("4F%08X", w.messages)
			w.logf("smtpd", "%s: client=%s", queueID, client)
		}
	}

	hits := s.hits()
	if len(hits) == 0 {
		w.logf("smtpd", "disconnect from %s %s", client, s.commandCounts())
		return
	}

	w.logf("qmgr", "%s: from=<%s>, size=900, nrcpt=%d (queue active)", queueID, s.sender, len(hits))
	w.logf("smtpd", "disconnect from %s %s", client, s.commandCounts())
	for _, address := range hits {
		w.logf("virtual", "%s: to=<%s>, relay=virtual, dsn=2.0.0, status=sent (delivered to maildir)", queueID, address)
	}
	w.logf("qmgr", "%s: removed", queueID)
}

// commandCounts returns the counts of accepted and sent commands that Postfix logs at the end of the session.
func (s session) commandCounts() string {
	hits := len(s.hits())
	count := func(accepted int) string {
		if rejected := len(s.recipients) - hits; rejected > 0 {
			return fmt.Sprintf("%d/%d", accepted, accepted+rejected)
		}
		return fmt.Sprint(accepted)
	}

	if hits == 0 {
		return fmt.Sprintf("ehlo=1 mail=1 rcpt=%s quit=1 commands=%s", count(0), count(3))
	}
	return fmt.Sprintf("ehlo=1 mail=1 rcpt=%s data=1 quit=1 commands=%s", count(hits), count(hits+4))
}
