package outcomes

import (
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// A server holds the log lines that a mail server writes for each step of a session. A step may have several lines or
// none. The lines are formats for fmt, with these arguments:
//
//	%[1]s  the client's address
//	%[2]d  the number of the session, for PIDs and queue IDs
//	%[3]s  the recipient or login name
//	%[4]s  the reply, the SASL mechanism, or the summary of the session
//	%[5]s  the envelope sender
//
// MAILBOX stands for the local part of the recipient.
type server struct {
	name    string
	service service
	tag     string // syslog tag of the lines that have none; Exim's own log file is used if this is empty

	connect, hangUp, quit string
	badLogin, login       string
	summary               string // Dovecot's line for all failed logins of a session
	reject, accept        string
	rejectData            string // a filter rejects the message for a REASON

	unknownUser, relayDenied string // the stock replies
}

const (
	postfixClient   = "out.example.net[%[1]s]"
	postfixEnvelope = "from=<%[5]s> to=<%[3]s> proto=ESMTP helo=<out.example.net>"
	postfixQueued   = "4F%08[2]X: client=" + postfixClient
	postfixMilter   = postfixQueued + "\npostfix/cleanup[703]: 4F%08[2]X: milter-reject: END-OF-MESSAGE from " +
		postfixClient + ": "
	postfixSASL = "warning: " + postfixClient + ": SASL %[4]s authentication failed: authentication failure"
)

var postfix = server{
	name:     "Postfix",
	service:  mxPort,
	tag:      "postfix/smtpd",
	connect:  "connect from " + postfixClient,
	hangUp:   "lost connection after EHLO from " + postfixClient,
	quit:     "disconnect from " + postfixClient + " %[4]s",
	badLogin: postfixSASL + ", sasl_username=%[3]s",
	login:    postfixQueued + ", sasl_method=PLAIN, sasl_username=%[3]s",
	reject:   "NOQUEUE: reject: RCPT from " + postfixClient + ": %[4]s; " + postfixEnvelope,
	accept: postfixQueued + "\n" +
		"postfix/qmgr[700]: 4F%08[2]X: from=<%[5]s>, size=900, nrcpt=1 (queue active)\n" +
		"postfix/lmtp[701]: 4F%08[2]X: to=<%[3]s>, relay=mx1.example.org[private/dovecot-lmtp], delay=0.1, " +
		"delays=0/0/0/0.1, dsn=2.0.0, status=sent (250 2.0.0 Saved)\n" +
		"postfix/qmgr[700]: 4F%08[2]X: removed",
	rejectData:  postfixMilter + "5.7.1 REASON; " + postfixEnvelope,
	unknownUser: "550 5.1.1 <RECIPIENT>: Recipient address rejected: User unknown in virtual mailbox table",
	relayDenied: "454 4.7.1 <RECIPIENT>: Relay access denied",
}

var submission = postfix.with("Postfix 587", func(s *server) {
	s.service = submissionPort
	s.tag = "postfix/submission/smtpd"
})

var submissions = submission.with("Postfix 465", func(s *server) {
	s.tag = "postfix/submissions/smtpd"
	s.hangUp = "SSL_accept error from " + postfixClient + ": lost connection\n" +
		"lost connection after CONNECT from " + postfixClient
})

var submissionWithoutNames = submission.with("Postfix without names", func(s *server) { s.badLogin = postfixSASL })

// submissionVerbose checks its passwords with Dovecot, which has auth_verbose set.
var submissionVerbose = submission.with("Postfix 587 with auth_verbose", func(s *server) {
	s.badLogin = "dovecot[600]: auth: passwd-file(%[3]s,%[1]s): Password mismatch\n" + s.badLogin
})

var postfix450 = postfix.with("Postfix with 450", func(s *server) {
	s.unknownUser = "450 4.1.1 <RECIPIENT>: Recipient address rejected: User unknown in virtual mailbox table"
})

var postfix554 = postfix.with("Postfix with 554", func(s *server) {
	s.relayDenied = "554 5.7.1 <RECIPIENT>: Relay access denied"
})

const eximClient = "out.example.net [%[1]s]"

var exim = server{
	name:     "Exim",
	service:  mxPort,
	hangUp:   "unexpected disconnection while reading SMTP command from " + eximClient,
	badLogin: "%[4]s_server authenticator failed for " + eximClient + ": 535 Incorrect authentication data (set_id=%[3]s)",
	login:    "1v%04[2]x-0001Ab-Cd <= %[3]s H=" + eximClient + " P=esmtpsa A=plain_server:%[3]s S=900",
	reject:   "H=" + eximClient + " F=<%[5]s> %[4]s",
	accept: "1v%04[2]x-0001Ab-Cd <= %[5]s H=" + eximClient + " P=esmtps S=900\n" +
		"1v%04[2]x-0001Ab-Cd => MAILBOX <%[3]s> R=virtual_user T=dovecot_lmtp\n" +
		"1v%04[2]x-0001Ab-Cd Completed",
	rejectData:  "1v%04[2]x-0001Ab-Cd H=" + eximClient + " F=<%[5]s> rejected after DATA: REASON",
	unknownUser: "rejected RCPT <RECIPIENT>: Unrouteable address",
	relayDenied: "rejected RCPT <RECIPIENT>: relay not permitted",
}

// eximSubmission has the same lines, because Exim does not log the port by default.
var eximSubmission = exim.with("Exim 587", func(s *server) { s.service = submissionPort })

// eximVerbose has the log selector smtp_connection, as under cPanel.
var eximVerbose = exim.with("Exim with smtp_connection", func(s *server) {
	s.connect = "SMTP connection from [%[1]s] (TCP/IP connection count = 1)"
	s.quit = "SMTP connection from " + eximClient + " closed by QUIT"
	s.hangUp = "SMTP connection from " + eximClient + " lost"
})

// eximAll has all log selectors, so that a session without MAIL has several lines.
var eximAll = eximVerbose.with("Exim with +all", func(s *server) {
	s.hangUp = "TLS error on connection from " + eximClient + " (gnutls_handshake): " +
		"The TLS connection was non-properly terminated.\n" +
		"no MAIL in SMTP connection from " + eximClient + " D=0s"
})

const (
	sendmailClient = "out.example.net [%[1]s]"
	sendmailID     = "622A1a%08[2]d: "
	sendmailQueued = sendmailID + "from=<%[5]s>, size=900, class=0, nrcpts=1, msgid=<%[2]d@example.net>, " +
		"proto=ESMTP, daemon=MTA, relay=" + sendmailClient + "\n" + sendmailID
)

var sendmail = server{
	name:    "Sendmail",
	service: mxPort,
	tag:     "sm-mta",
	hangUp:  sendmailID + sendmailClient + " did not issue MAIL/EXPN/VRFY/ETRN during connection to MTA",
	badLogin: sendmailID + "AUTH failure (%[4]s): authentication failure (-13) SASL(-13): authentication failure: " +
		"checkpass failed, user=%[3]s, relay=" + sendmailClient,
	reject: sendmailID + "%[4]s\n" +
		sendmailID + "from=<%[5]s>, size=0, class=0, nrcpts=0, proto=ESMTP, daemon=MTA, relay=" + sendmailClient,
	accept:      sendmailQueued + "to=<%[3]s>, delay=00:00:00, mailer=local, pri=30900, dsn=2.0.0, stat=Sent",
	rejectData:  sendmailQueued + "Milter: data, reject=550 5.7.1 REASON",
	unknownUser: "<RECIPIENT>... User unknown",
	relayDenied: "ruleset=check_rcpt, arg1=<RECIPIENT>, relay=out.example.net [203.0.113.7], " +
		"reject=550 5.7.1 <RECIPIENT>... Relaying denied",
}

const opensmtpdID = "%016[2]x smtp "

var opensmtpd = server{
	name:    "OpenSMTPD",
	service: mxPort,
	tag:     "smtpd",
	connect: opensmtpdID + "connected address=%[1]s host=out.example.net",
	hangUp:  opensmtpdID + "disconnected reason=disconnect",
	quit:    opensmtpdID + "disconnected reason=quit",
	badLogin: opensmtpdID + "authentication user=%[3]s result=permfail\n" +
		opensmtpdID + `failed-command command="AUTH %[4]s (...)" result="535 Authentication failed"`,
	reject: opensmtpdID + `failed-command command="RCPT TO:<%[3]s>" result="%[4]s"`,
	accept: opensmtpdID + "message msgid=%08[2]x size=900 nrcpt=1 proto=ESMTP\n" +
		opensmtpdID + "envelope evpid=%08[2]x00000001 from=<%[5]s> to=<%[3]s>\n" +
		"0000000000000001 mda delivery evpid=%08[2]x00000001 from=<%[5]s> to=<%[3]s> rcpt=<%[3]s> user=vmail " +
		"delay=0s result=Ok stat=Delivered",
	rejectData:  opensmtpdID + `failed-command command="DATA" result="550 REASON"`,
	unknownUser: "550 Invalid recipient: <RECIPIENT>",
	relayDenied: "550 Invalid recipient: <RECIPIENT>",
}

const dovecotFields = "rip=%[1]s, lip=198.51.100.25, TLS, session=<s%[2]d>"

var dovecot = server{
	name:    "Dovecot",
	service: mailboxPort,
	tag:     "dovecot",
	hangUp:  "imap-login: Disconnected: Connection closed (no auth attempts in 0 secs): user=<>, " + dovecotFields,
	login:   "imap-login: Login: user=<%[3]s>, method=PLAIN, " + dovecotFields,
	summary: "imap-login: Disconnected: Connection closed (auth failed, %[4]s): user=<%[3]s>, method=PLAIN, " +
		dovecotFields,
}

var dovecotVerbose = dovecot.with("Dovecot with auth_verbose", func(s *server) {
	s.badLogin = "auth: passwd-file(%[3]s,%[1]s,<s%[2]d>): Password mismatch"
})

// with returns a copy of s with other settings.
func (s server) with(name string, change func(*server)) server {
	s.name = name
	change(&s)
	return s
}

func (s server) String() string { return s.name }

// user returns the address and login name of a user of the site.
func user(i int) string { return fmt.Sprintf("user%d@example.org", i) }

// invented returns an address in the site's domain that does not exist.
func invented(i int) string { return fmt.Sprintf("desk%d@example.org", i) }

func isInvented(address string) bool { return strings.HasPrefix(address, "desk") }

// foreign returns an address in a domain that is not the site's.
func foreign(i int) string { return fmt.Sprintf("info@shop%d.example", i) }

// A session is a connection to a server. Its methods write the log lines of its steps.
type session struct {
	w      *world
	node   *node
	server server
	conn   connection
	number int
	opened time.Time
	sender string

	lastName                          string
	badLogins, unfinished, logins     int
	rejected, accepted, sent, notSent int // recipients, and messages
}

// connect opens a session, or returns nil if the filter drops the connection. The users' ports are on the first node.
func (w *world) connect(from netip.Addr, to server) *session {
	if to.service != mxPort {
		return w.connectAt(w.node, from, to)
	}

	for _, n := range w.mxHosts() {
		if s := w.connectAt(n, from, to); s != nil {
			return s
		}
	}
	return nil
}

func (w *world) connectAt(n *node, from netip.Addr, to server) *session {
	conn, ok := n.open(from, to.service)
	if !ok {
		return nil
	}

	w.sessionCount++
	if from == w.client && !w.now.Before(start) {
		w.result.Sessions++
	}

	s := &session{
		w:      w,
		node:   n,
		server: to,
		conn:   conn,
		number: 1000 + w.sessionCount%60_000,
		opened: w.now,
		sender: "news@example.net",
	}
	s.log(to.connect, "", "")
	return s
}

func (s *session) isFromClient() bool { return s.conn.Peer.Addr() == s.w.client }

// isFromClientNetwork also holds for the other addresses of the client's pool.
func (s *session) isFromClientNetwork() bool {
	return netip.PrefixFrom(s.w.client, s.w.client.BitLen()-8).Contains(s.conn.Peer.Addr())
}

// isOpen reports whether the session's next command reaches the server.
func (s *session) isOpen() bool { return s.node.passes(s.conn) }

// withoutName changes the lines of each server to those for a client without a verified name.
var withoutName = strings.NewReplacer(
	"out.example.net[", "unknown[",
	"H=out.example.net [", "H=(out.example.net) [",
	"out.example.net [", "[",
	"host=out.example.net", "host=<unknown>",
)

// log writes the lines of a step.
func (s *session) log(format, name, text string) {
	if format == "" {
		return
	}

	text = strings.ReplaceAll(text, "RECIPIENT", name)
	mailbox, _, _ := strings.Cut(name, "@")
	format = strings.Replace(format, "MAILBOX", mailbox, 1)
	lines := fmt.Sprintf(format, s.conn.Peer.Addr(), s.number, name, text, s.sender)
	if a := s.conn.Peer.Addr(); a.Is6() {
		lines = strings.ReplaceAll(lines, defaultClient.String(), a.String()) // some replies repeat the address
		if s.server.tag == sendmail.tag {
			lines = strings.ReplaceAll(lines, "["+a.String(), "[IPv6:"+a.String())
		}
	}
	if s.w.isNameless && s.isFromClientNetwork() {
		lines = withoutName.Replace(lines)
	}
	for message := range strings.SplitSeq(lines, "\n") {
		var line []byte
		switch {
		case strings.HasPrefix(message, "postfix/"), strings.HasPrefix(message, "dovecot["): // it has its own tag
			line = s.w.now.AppendFormat(line, time.RFC3339Nano+" ")
			line = fmt.Appendf(line, "mx1 %s", message)
		case s.server.tag == "":
			line = s.w.now.AppendFormat(line, time.DateTime+" ")
			line = append(line, message...)
		default:
			line = s.w.now.AppendFormat(line, time.RFC3339Nano+" ")
			line = fmt.Appendf(line, "mx1 %s[%d]: %s", s.server.tag, s.number, message)
		}
		s.node.read(line)
	}
}

// failLogin logs a wrong password without a delay; see tryPassword.
func (s *session) failLogin(name, mechanism string) {
	s.badLogins++
	s.lastName = name
	s.log(s.server.badLogin, name, mechanism)
}

func (s *session) logIn(name string) {
	s.logins++
	if s.server.service != mailboxPort {
		s.accepted++ // an MTA logs a login with its message
	}
	s.log(s.server.login, name, "")
}

// reject logs the rejection or deferral of a recipient. The reply may repeat it as RECIPIENT.
func (s *session) reject(recipient, reply string) {
	s.rejected++
	s.log(s.server.reject, recipient, reply)
}

// accept logs a message and its delivery.
func (s *session) accept(recipient string) {
	s.accepted++
	s.sent++
	s.w.hasDelivered = s.w.hasDelivered || s.isFromClient()
	s.log(s.server.accept, recipient, "")
}

// hangUp ends the session without QUIT.
func (s *session) hangUp() {
	s.log(s.server.hangUp, "", "")
	if strings.HasPrefix(s.server.tag, "postfix/") {
		s.log(s.server.quit, "", "commands=0/0")
	}
	s.node.close(s.conn)
}

func (s *session) quit() {
	if s.badLogins > 0 && s.logins == 0 {
		seconds := int(s.w.now.Sub(s.opened).Seconds())
		s.log(s.server.summary, s.lastName, fmt.Sprintf("%d attempts in %d secs", s.badLogins+s.unfinished, seconds))
	}

	counters := "ehlo=1" +
		counter("auth", s.logins, s.badLogins) +
		counter("mail", min(1, s.accepted+s.rejected), 0) +
		counter("rcpt", s.accepted, s.rejected) +
		counter("data", s.sent, s.notSent)
	s.log(s.server.quit, "", counters+" quit=1 commands=5")
	s.node.close(s.conn)
}

// counter returns a counter of Postfix's disconnect line.
func counter(command string, succeeded, failed int) string {
	switch {
	case failed > 0:
		return fmt.Sprintf(" %s=%d/%d", command, succeeded, succeeded+failed)
	case succeeded > 0:
		return fmt.Sprintf(" %s=%d", command, succeeded)
	}
	return ""
}

// deliver sends one message to a valid recipient, and reports whether it has passed the filter.
func (w *world) deliver(from netip.Addr, to server, recipient string) bool {
	s := w.connect(from, to)
	if s != nil {
		s.accept(recipient)
		s.quit()
	}
	return s != nil
}

// logIn makes one session with the right password, and reports whether it has passed the filter.
func (w *world) logIn(from netip.Addr, to server, name string) bool {
	s := w.connect(from, to)
	if s != nil {
		s.logIn(name)
		s.quit()
	}
	return s != nil
}
