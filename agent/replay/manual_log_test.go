package replay

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file has the steps that write the log of a claim. See manual_claims_test.go.

// manualStart is a midnight in UTC at which the scorer's periods of two weeks and of 64 hours both begin.
var manualStart = time.Date(2025, 3, 13, 0, 0, 0, 0, time.UTC)

const (
	manualClient = "198.51.100.7"
	neighborAddr = "198.51.100.8" // in the /24 of manualClient
	distantAddr  = "198.19.0.8"   // in another /24
)

// A manualLog is the log of a Postfix and Dovecot host, together with the settings for its replay.
type manualLog struct {
	t      *testing.T
	config string

	at     time.Time
	client string
	lines  []string

	lastID int
	result *replay // replay of lines; nil if they have changed since
}

// A logStep adds lines to a log, advances its time, or checks the result of replaying it.
type logStep func(*manualLog)

// add logs a line that begins with its syslog tag. CLIENT stands for the name and address of the client, and ADDR for
// its address.
func (l *manualLog) add(format string, args ...any) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), "CLIENT", "host.example.net[ADDR]")
	text = strings.ReplaceAll(text, "ADDR", l.client)
	l.lines = append(l.lines, l.at.Format(time.RFC3339)+" mx1 "+text)
	l.result = nil
}

// newID returns a string that the log does not contain yet. It is a valid Postfix queue ID.
func (l *manualLog) newID() string {
	l.lastID++
	return fmt.Sprintf("4C%08X", l.lastID)
}

// anyNew is the name that stands for a different name at each use.
const anyNew = "*"

// name returns its argument, or a new name if that is anyNew.
func (l *manualLog) name(name string) string {
	if name == anyNew {
		return "n" + strings.ToLower(l.newID())
	}
	return name
}

// mailbox returns the email address for a name, which is in the local domain unless it has one.
func (l *manualLog) mailbox(name string) string {
	if strings.Contains(name, "@") {
		return name
	}
	return l.name(name) + "@example.org"
}

func (l *manualLog) run(steps ...logStep) {
	for _, step := range steps {
		step(l)
	}
}

// These steps combine other steps and set the time.

func sequence(steps ...logStep) logStep { return func(l *manualLog) { l.run(steps...) } }

// branch runs steps on a copy of the log, so that they do not affect the steps that follow the branch.
func branch(steps ...logStep) logStep {
	return func(l *manualLog) {
		clone := *l
		clone.lines = l.lines[:len(l.lines):len(l.lines)]
		clone.run(steps...)
	}
}

// every runs steps n times, with a pause between two runs.
func every(pause time.Duration, n int, steps ...logStep) logStep {
	return func(l *manualLog) {
		for i := range n {
			if i > 0 {
				l.at = l.at.Add(pause)
			}
			l.run(steps...)
		}
	}
}

// atOnce runs steps n times without a pause.
func atOnce(n int, steps ...logStep) logStep { return every(0, n, steps...) }

// numbered runs the steps that f returns for the numbers from 1 to n.
func numbered(n int, f func(i int) logStep) logStep {
	return func(l *manualLog) {
		for i := range n {
			l.run(f(i + 1))
		}
	}
}

func elapse(d time.Duration) logStep { return func(l *manualLog) { l.at = l.at.Add(d) } }

// advanceTo sets the time to d after manualStart.
func advanceTo(d time.Duration) logStep { return func(l *manualLog) { l.at = manualStart.Add(d) } }

// fromAddr runs steps as another client.
func fromAddr(addr string, steps ...logStep) logStep {
	return func(l *manualLog) {
		previous := l.client
		l.client = addr
		l.run(steps...)
		l.client = previous
	}
}

// fromEach runs steps as n clients, whose addresses result from format and the numbers from 1 to n.
func fromEach(format string, n int, steps ...logStep) logStep {
	return numbered(n, func(i int) logStep { return fromAddr(fmt.Sprintf(format, i), steps...) })
}

func withConfig(yaml string) logStep {
	return func(l *manualLog) {
		l.config = yaml
		l.result = nil
	}
}

// logLines logs lines as manualLog.add does. NEWID stands for an ID that they share.
func logLines(lines ...string) logStep {
	return func(l *manualLog) {
		id := l.newID()
		for _, line := range lines {
			l.add("%s", strings.ReplaceAll(line, "NEWID", id))
		}
	}
}

// These steps log accepted mail and logins.

// queueMessage logs the delivery of a message that smtpd has accepted under a queue ID.
func (l *manualLog) queueMessage(id, sender string, recipients ...string) {
	l.add("postfix/qmgr[8]: %s: from=<%s>, size=900, nrcpt=%d (queue active)", id, sender, len(recipients))
	for _, name := range recipients {
		l.add("postfix/lmtp[9]: %s: to=<%s>, relay=mx1[private/lmtp], delay=1, delays=0/0/0/1, dsn=2.0.0, status=%s",
			id, l.mailbox(name), deliveredStatus)
	}
	l.add("postfix/qmgr[8]: %s: removed", id)
}

// mailFrom logs an accepted message from a domain under .example.
func mailFrom(domain string, recipients ...string) logStep {
	return func(l *manualLog) {
		id := l.newID()
		l.add("postfix/smtpd[7]: %s: client=CLIENT", id)
		l.queueMessage(id, "sender@"+l.name(domain)+".example", recipients...)
	}
}

func mailTo(recipients ...string) logStep { return mailFrom("partner", recipients...) }

// mailToEach logs one message to each of n recipients, which are the same at each use.
func mailToEach(n int) logStep {
	return numbered(n, func(i int) logStep { return mailTo(fmt.Sprint("member", i)) })
}

// mailToList logs one message with n new recipients.
func mailToList(n int) logStep { return mailTo(slices.Repeat([]string{anyNew}, n)...) }

// submission logs a message of an authenticated user.
func submission(user string) logStep {
	return func(l *manualLog) {
		id := l.newID()
		l.add("postfix/submission/smtpd[7]: %s: client=CLIENT, sasl_method=PLAIN, sasl_username=%s",
			id, l.mailbox(user))
		l.queueMessage(id, l.mailbox(user), anyNew)
	}
}

// outboundMail logs that a local user sends a message to the client, which is the MX host of partner.example.
func outboundMail(user string) logStep {
	sender := user + "@example.org"
	return logLines(
		"postfix/submission/smtpd[7]: NEWID: client=pc[203.0.113.9], sasl_method=PLAIN, sasl_username="+sender,
		"postfix/qmgr[8]: NEWID: from=<"+sender+">, size=900, nrcpt=1 (queue active)",
		"postfix/smtp[9]: NEWID: to=<sales@partner.example>, relay=CLIENT:25, delay=1, delays=0/0/0/1, dsn=2.0.0, "+
			"status=sent (250 2.0.0 Ok)",
		"postfix/qmgr[8]: NEWID: removed")
}

// imapSession logs the result of a user's IMAP login.
func imapSession(result, user string) logStep {
	return func(l *manualLog) {
		l.add("dovecot: imap-login: %s: user=<%s>, method=PLAIN, rip=ADDR, lip=203.0.113.25, TLS, session=<%s>",
			result, l.mailbox(user), l.newID())
	}
}

func loginAs(user string) logStep { return imapSession("Login", user) }

// loginOfEach logs one login for each of n users, who are the same at each use.
func loginOfEach(n int) logStep {
	return numbered(n, func(i int) logStep { return loginAs(fmt.Sprint("user", i)) })
}

// otherTraffic logs activity of unrelated clients. A replay discards old names only when it records new ones.
var otherTraffic = fromAddr("203.0.113.77",
	atOnce(5, mailFrom("unrelated", anyNew)), rcptUnknown(anyNew), loginAs("postmaster"), failAs(anyNew),
	fromAddr("203.0.113.78", outboundMail("postmaster")))

// These steps log offences.

func failAs(user string) logStep {
	return imapSession("Disconnected: Connection closed (auth failed, 1 attempts in 2 secs)", user)
}

const userUnknown = "550 5.1.1 <%[1]s>: Recipient address rejected: User unknown in virtual mailbox table; " +
	"from=<%[2]s> to=<%[1]s> proto=ESMTP helo=<host>"

// rcptUnknownFrom logs that a service of Postfix, such as "smtpd", rejects a recipient as unknown.
func rcptUnknownFrom(service, sender, recipient string) logStep {
	return func(l *manualLog) {
		reply := fmt.Sprintf(userUnknown, l.mailbox(recipient), sender)
		l.add("postfix/%s[7]: NOQUEUE: reject: RCPT from CLIENT: %s", service, reply)
	}
}

func rcptUnknown(recipient string) logStep {
	return rcptUnknownFrom("smtpd", "sender@partner.example", recipient)
}

func rcptBounce(recipient string) logStep { return rcptUnknownFrom("smtpd", "", recipient) }

func rcptCallout(recipient string) logStep {
	return rcptUnknownFrom("smtpd", "double-bounce@partner.example", recipient)
}

// rcptAfterValid logs a new unknown recipient in a message that already has a valid one.
func rcptAfterValid(sender string) logStep {
	return func(l *manualLog) {
		id := l.newID()
		reply := fmt.Sprintf(userUnknown, l.mailbox(anyNew), sender)
		l.add("postfix/smtpd[7]: %s: client=CLIENT", id)
		l.add("postfix/smtpd[7]: %s: reject: RCPT from CLIENT: %s", id, reply)
	}
}

// relayAttempt logs a session with one message, for which relaying to domains under .example is denied.
func relayAttempt(sender string, domains ...string) logStep {
	return func(l *manualLog) {
		from := l.name(sender) + "@partner.example"
		l.add("postfix/smtpd[7]: connect from CLIENT")
		for _, domain := range domains {
			l.add("postfix/smtpd[7]: NOQUEUE: reject: RCPT from CLIENT: 554 5.7.1 <%[1]s>: Relay access denied; "+
				"from=<%[2]s> to=<%[1]s> proto=ESMTP helo=<host>", "info@"+l.name(domain)+".example", from)
		}
		l.add("postfix/smtpd[7]: disconnect from CLIENT ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4")
	}
}

// envelopeToAnna ends Postfix's line about a message to a valid recipient.
const envelopeToAnna = "; from=<sender@partner.example> to=<anna@example.org> proto=ESMTP helo=<host>"

// rcptRejected logs that Postfix rejects a valid recipient with the given reply.
func rcptRejected(reply string) logStep {
	return logLines("postfix/smtpd[7]: NOQUEUE: reject: RCPT from CLIENT: " + reply + envelopeToAnna)
}

func heloRejected(code string) logStep {
	return rcptRejected(code + " <host>: Helo command rejected: need fully-qualified hostname")
}

func senderRejected(code string) logStep {
	return rcptRejected(code + " <sender@partner.example>: Sender address rejected: Domain not found")
}

func ptrRejected(code string) logStep {
	return rcptRejected(code + " Client host rejected: cannot find your reverse hostname, [ADDR]")
}

// cleanupAction logs a message on which Postfix's cleanup daemon takes an action.
func cleanupAction(action string) logStep {
	return logLines("postfix/smtpd[7]: NEWID: client=CLIENT", "postfix/cleanup[9]: NEWID: "+action+envelopeToAnna)
}

// discardedAs logs a message that a content filter discards after Postfix has accepted it.
func discardedAs(reason string) logStep {
	return logLines(
		"postfix/smtpd[7]: NEWID: client=CLIENT",
		"postfix/qmgr[8]: NEWID: from=<sender@partner.example>, size=900, nrcpt=1 (queue active)",
		"postfix/smtp[9]: NEWID: to=<anna@example.org>, relay=127.0.0.1[127.0.0.1]:10024, delay=1, delays=0/0/0/1, "+
			"dsn=2.7.0, status=sent (250 2.7.0 Ok, discarded, id=00042-01 - "+reason+")",
		"postfix/qmgr[8]: NEWID: removed")
}

var (
	newUnknownRcpt = rcptUnknown(anyNew)
	newLoginName   = failAs(anyNew)
	newRelayDomain = relayAttempt("sender", anyNew)

	spamRejected = cleanupAction("milter-reject: END-OF-MESSAGE from CLIENT: 5.7.1 Spam message rejected")

	namelessFailure = logLines(
		"postfix/submission/smtpd[7]: warning: CLIENT: SASL LOGIN authentication failed: UGFzc3dvcmQ6",
		"postfix/submission/smtpd[7]: disconnect from CLIENT ehlo=2 starttls=1 auth=0/1 quit=1 commands=4/5")

	smtpError       = logLines("postfix/smtpd[7]: warning: non-SMTP command from CLIENT: GET / HTTP/1.1")
	pregreetAndDrop = logLines(
		`postfix/postscreen[6]: PREGREET 11 after 0.1 from [ADDR]:4711: EHLO host\r\n`,
		"postfix/postscreen[6]: HANGUP after 0.2 from [ADDR]:4711 in tests after SMTP handshake",
		"postfix/postscreen[6]: DISCONNECT [ADDR]:4711")

	authNotOffered = logLines("postfix/smtpd[7]: disconnect from CLIENT ehlo=1 auth=0/1 commands=1/2")
	authBeforeTLS  = logLines("postfix/submission/smtpd[7]: disconnect from CLIENT ehlo=1 auth=0/1 commands=1/2")

	dnsblSession = sequence(
		rcptRejected("554 5.7.1 Service unavailable; Client host [ADDR] blocked using bl.example.net"),
		logLines("postfix/smtpd[7]: disconnect from CLIENT ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4"))
	discardedInQueue = discardedAs("spam")

	// Each of these attacks just blocks a new client.
	dictionaryAttack = atOnce(10, newUnknownRcpt)
	bruteForceAttack = atOnce(7, newLoginName)
)
