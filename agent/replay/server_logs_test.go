package replay

import (
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// This file writes what each supported mail server logs for the same SMTP transaction.

// A transaction is one session with one MAIL command, and the server's replies.
type transaction struct {
	client     netip.Addr
	host       string // the client's verified name, or ""
	sender     string
	recipients []recipientReply
	end        transactionEnd
	serial     int // unique in the log; the source of all IDs
}

type recipientReply struct {
	address string
	result  recipientResult
}

type recipientResult int

const (
	recipientAccepted recipientResult = iota
	recipientUnknown
	recipientGreylisted
)

// A transactionEnd is what happens after the recipients, if the server has accepted any.
type transactionEnd int

const (
	messageDelivered  transactionEnd = iota
	messageGreylisted                // after DATA
	messageNotSent
)

// accepted returns the recipients that the server has accepted.
func (tx *transaction) accepted() (addresses []string) {
	for _, r := range tx.recipients {
		if r.result == recipientAccepted {
			addresses = append(addresses, r.address)
		}
	}
	return addresses
}

// endsWith reports whether the server has accepted a recipient, and the transaction then ends in the given way.
func (tx *transaction) endsWith(end transactionEnd) bool {
	return tx.end == end && len(tx.accepted()) > 0
}

// A serverLog collects the lines of one server.
type serverLog struct {
	lines []string
	now   time.Time
}

// writer returns a function that adds a syslog line, whose message begins with prefix.
func (l *serverLog) writer(tag, prefix string) func(format string, args ...any) {
	return func(format string, args ...any) {
		header := fmt.Sprintf("%s mx1 %s: ", l.now.Format(time.RFC3339), tag)
		l.lines = append(l.lines, header+prefix+fmt.Sprintf(format, args...))
	}
}

// A mailServer describes the log of a mail server with its default settings.
type mailServer struct {
	name  string
	write func(*serverLog, *transaction)

	// maxRejections is the number of unknown recipients after which the server ends a session, or 0 for no limit.
	maxRejections int
	// logsDeferredMessage is set if the log names the client of a message that is deferred after DATA.
	logsDeferredMessage bool
	// logsGreylisting is set if the log names a greylisted recipient.
	logsGreylisting bool
	// hidesName is set if the log does not show the client's verified name before its message has arrived.
	hidesName bool
}

var mailServers = []mailServer{
	{name: "Postfix", write: writePostfixLog, logsGreylisting: true, logsDeferredMessage: true},
	{name: "Exim", write: writeEximLog, logsGreylisting: true, logsDeferredMessage: true},
	{name: "Sendmail", write: writeSendmailLog, logsGreylisting: true, logsDeferredMessage: true},
	{name: "OpenSMTPD", write: writeOpenSMTPDLog, logsGreylisting: true},
	{name: "Courier", write: writeCourierLog, logsGreylisting: true, hidesName: true},
	{name: "maddy", write: writeMaddyLog},
	{name: "Stalwart", write: writeStalwartLog, logsGreylisting: true, maxRejections: 5},
}

func writePostfixLog(l *serverLog, tx *transaction) {
	id := fmt.Sprintf("7C%08X", tx.serial)
	smtpd := l.writer(fmt.Sprintf("postfix/smtpd[%d]", 2000+tx.serial), "")
	cleanup := l.writer("postfix/cleanup[801]", id+": ")
	qmgr := l.writer("postfix/qmgr[802]", id+": ")
	lmtp := l.writer("postfix/lmtp[803]", id+": ")

	client := fmt.Sprintf("unknown[%s]", tx.client)
	if tx.host != "" {
		client = fmt.Sprintf("%s[%s]", tx.host, tx.client)
	}
	const envelope = "from=<%s> to=<%s> proto=ESMTP helo=<helo.example>"
	replies := map[recipientResult]string{
		recipientUnknown:    "550 5.1.1 <%s>: Recipient address rejected: User unknown in virtual mailbox table",
		recipientGreylisted: "450 4.2.0 <%s>: Recipient address rejected: Greylisted for 300 seconds",
	}

	// The queue ID exists from the first accepted recipient on.
	smtpd("connect from %s", client)
	currentID := "NOQUEUE"
	for _, r := range tx.recipients {
		if r.result != recipientAccepted {
			reply := fmt.Sprintf(replies[r.result], r.address)
			smtpd("%s: reject: RCPT from %s: %s; "+envelope, currentID, client, reply, tx.sender, r.address)
		} else if currentID != id {
			currentID = id
			smtpd("%s: client=%s", id, client)
		}
	}

	accepted := tx.accepted()
	dataCounter := ""
	switch {
	case tx.endsWith(messageDelivered):
		dataCounter = " data=1"
		cleanup("message-id=<%d@helo.example>", tx.serial)
		qmgr("from=<%s>, size=2048, nrcpt=%d (queue active)", tx.sender, len(accepted))
		for _, to := range accepted {
			lmtp("to=<%s>, relay=mx1[private/dovecot-lmtp], delay=0.1, delays=0/0/0/0.1, dsn=2.0.0, "+
				"status=sent (250 2.0.0 Saved)", to)
		}
		qmgr("removed")
	case tx.endsWith(messageGreylisted):
		dataCounter = " data=0/1"
		cleanup("message-id=<%d@helo.example>", tx.serial)
		cleanup("milter-reject: END-OF-MESSAGE from %s: 4.7.1 Try again later; "+envelope,
			client, tx.sender, accepted[len(accepted)-1])
	}

	rcptCounter := fmt.Sprint(len(accepted))
	if len(accepted) < len(tx.recipients) {
		rcptCounter += fmt.Sprint("/", len(tx.recipients))
	}
	smtpd("disconnect from %s ehlo=1 mail=1 rcpt=%s%s quit=1", client, rcptCounter, dataCounter)
}

func writeEximLog(l *serverLog, tx *transaction) {
	id := fmt.Sprintf("1vQa7d-%06d-3K", tx.serial)
	log := l.writer(fmt.Sprintf("exim[%d]", 2000+tx.serial), "")

	client := fmt.Sprintf("H=(helo.example) [%s]", tx.client)
	if tx.host != "" {
		client = fmt.Sprintf("H=%s [%s]", tx.host, tx.client)
	}

	for _, r := range tx.recipients {
		switch r.result {
		case recipientUnknown:
			log("%s F=<%s> rejected RCPT <%s>: Unrouteable address", client, tx.sender, r.address)
		case recipientGreylisted:
			log("%s F=<%s> temporarily rejected RCPT <%s>: greylisted", client, tx.sender, r.address)
		}
	}

	switch {
	case tx.endsWith(messageDelivered):
		log("%s <= %s %s P=esmtp S=2048", id, tx.sender, client)
		for _, to := range tx.accepted() {
			log("%s => %s <%s> R=virtual_user T=dovecot_lmtp", id, localPart(to), to)
		}
		log("%s Completed", id)
	case tx.endsWith(messageGreylisted):
		log("%s %s F=<%s> temporarily rejected after DATA: Try again later", id, client, tx.sender)
	}
}

func localPart(address string) string {
	name, _, _ := strings.Cut(address, "@")
	return name
}

func writeSendmailLog(l *serverLog, tx *transaction) {
	log := l.writer(fmt.Sprintf("sm-mta[%d]", 2000+tx.serial), fmt.Sprintf("622A1abC%06d: ", tx.serial))

	client := "[" + tx.client.String() + "]"
	if tx.client.Is6() {
		client = "[IPv6:" + tx.client.String() + "]"
	}
	if tx.host != "" {
		client = tx.host + " " + client
	}

	for _, r := range tx.recipients {
		switch r.result {
		case recipientUnknown:
			log("<%s>... User unknown", r.address)
		case recipientGreylisted:
			log("Milter: to=<%s>, reject=451 4.7.1 Greylisted, please try again later", r.address)
		}
	}

	accepted := tx.accepted()
	message := fmt.Sprintf("size=0, class=0, nrcpts=%d", len(accepted))
	if tx.endsWith(messageDelivered) || tx.endsWith(messageGreylisted) {
		message = fmt.Sprintf("size=2048, class=0, nrcpts=%d, msgid=<%d@helo.example>", len(accepted), tx.serial)
	}
	log("from=<%s>, %s, proto=ESMTP, daemon=MTA, relay=%s", tx.sender, message, client)

	switch {
	case tx.endsWith(messageDelivered):
		for _, to := range accepted {
			log("to=<%s>, delay=00:00:01, xdelay=00:00:00, mailer=local, pri=32048, dsn=2.0.0, stat=Sent", to)
		}
	case tx.endsWith(messageGreylisted):
		log("Milter: data, reject=451 4.7.1 Try again later")
		for _, to := range accepted {
			log("to=<%s>, delay=00:00:01, pri=32048, stat=Try again later", to)
		}
	}
}

func writeOpenSMTPDLog(l *serverLog, tx *transaction) {
	smtp := l.writer("smtpd[801]", fmt.Sprintf("5e1d7f3a%08x smtp ", tx.serial))
	mda := l.writer("smtpd[801]", fmt.Sprintf("6e1d7f3a%08x mda ", tx.serial))

	host := "<unknown>"
	if tx.host != "" {
		host = tx.host
	}
	smtp("connected address=%s host=%s", tx.client, host)

	for _, r := range tx.recipients {
		switch r.result {
		case recipientUnknown:
			smtp(`failed-command command="RCPT TO:<%[1]s>" result="550 Invalid recipient: <%[1]s>"`, r.address)
		case recipientGreylisted:
			smtp(`failed-command command="RCPT TO:<%s>" result="451 4.7.1 Greylisted, try again later"`, r.address)
		}
	}

	if !tx.endsWith(messageDelivered) {
		smtp("disconnected reason=quit")
		return
	}

	accepted := tx.accepted()
	smtp("message msgid=%08x size=2048 nrcpt=%d proto=ESMTP", tx.serial, len(accepted))
	for i, to := range accepted {
		smtp("envelope evpid=%08x%08x from=<%s> to=<%s>", tx.serial, i, tx.sender, to)
	}
	smtp("disconnected reason=quit")
	for i, to := range accepted {
		mda("delivery evpid=%08x%08x from=<%s> to=<%s> rcpt=<%s> user=vmail delay=0s result=Ok stat=Delivered",
			tx.serial, i, tx.sender, to, to)
	}
}

// writeCourierLog writes the log of a Courier whose domain is in the file locals.
func writeCourierLog(l *serverLog, tx *transaction) {
	id := fmt.Sprintf("id=%016X.0000000069A56000.00000321", tx.serial)
	esmtpd := l.writer("courieresmtpd", "")
	courierd := l.writer("courierd", "")
	local := l.writer("courierlocal", "")

	client := tx.client.String()
	if tx.client.Is4() {
		client = "::ffff:" + client
	}

	for _, r := range tx.recipients {
		head := fmt.Sprintf("error,relay=%s,port=%d,from=<%s>,to=<%s>", client, 30000+tx.serial, tx.sender, r.address)
		switch r.result {
		case recipientUnknown:
			esmtpd("%s: 550 User <%s> unknown", head, localPart(r.address))
		case recipientGreylisted:
			esmtpd("%s: 451 Greylisted", head)
		}
	}
	if !tx.endsWith(messageDelivered) {
		return
	}

	courierd("newmsg,%s: dns; helo.example (%s)", id, strings.TrimSpace(tx.host+" ["+client+"]"))
	for _, to := range tx.accepted() {
		user := localPart(to)
		courierd("started,%s,from=<%s>,module=local,host=%s!!1001!1001!/home/%[3]s!!,addr=<%[3]s>", id, tx.sender, user)
		local("%s,from=<%s>,addr=<%s>,size=2048,success: Message delivered.", id, tx.sender, to)
	}
	courierd("completed,%s", id)
}

func writeMaddyLog(l *serverLog, tx *transaction) {
	const loggedRejections = 5 // in each connection
	log := l.writer("maddy[801]", "smtp: ")
	id := fmt.Sprintf(`"msg_id":"%08x"`, tx.serial)
	peer := fmt.Sprintf(`"src_ip":"%s"`, netip.AddrPortFrom(tx.client, uint16(30000+tx.serial)))

	log("incoming message\t"+`{%s,"sender":%q,"src_host":"helo.example",%s}`, id, tx.sender, peer)
	rejections := 0
	for _, r := range tx.recipients {
		if r.result == recipientAccepted {
			log("RCPT ok\t"+`{%s,"rcpt":%q}`, id, r.address)
			continue
		}

		rejections++
		if rejections <= loggedRejections {
			log("RCPT error\t"+`{%s,"rcpt":%q,"reason":"User doesn't exist","smtp_code":550,"smtp_enchcode":"5.1.1",`+
				`"smtp_msg":"User doesn't exist"}`, id, r.address)
		}
		if rejections == loggedRejections {
			log("too many RCPT errors, possible dictonary attack\t{%s,%s}", id, peer)
		}
	}

	if tx.endsWith(messageDelivered) {
		log("accepted\t{%s}", id)
	} else {
		log("aborted\t{%s}", id)
	}
}

func writeStalwartLog(l *serverLog, tx *transaction) {
	log := func(event, fields string) {
		const format = `%s INFO %s listenerId = "smtp", localPort = 25, remoteIp = %s, remotePort = %d, %s`
		l.lines = append(l.lines, fmt.Sprintf(format, l.now.Format(time.RFC3339), event, tx.client, 30000+tx.serial, fields))
	}
	events := map[recipientResult]string{
		recipientAccepted:   "SMTP RCPT TO command (smtp.rcpt-to)",
		recipientUnknown:    "Mailbox does not exist (smtp.mailbox-does-not-exist)",
		recipientGreylisted: "RCPT TO greylisted (smtp.rcpt-to-greylisted)",
	}

	log("SMTP MAIL FROM command (smtp.mail-from)", fmt.Sprintf("from = %q", tx.sender))
	for _, r := range tx.recipients {
		log(events[r.result], fmt.Sprintf("to = %q", r.address))
	}

	if tx.endsWith(messageDelivered) {
		list := `["` + strings.Join(tx.accepted(), `", "`) + `"]`
		log("Queued message for delivery (queue.message-queued)",
			fmt.Sprintf("queueId = %d, from = %q, to = %s, size = 2048", tx.serial, tx.sender, list))
	}
}
