package agenttest

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/logs/stream"
)

// timestampLayout is the format of the timestamps in the generated logs, for times in UTC.
const timestampLayout = "2006-01-02T15:04:05.000000Z"

// A MailLog collects Postfix log lines for Agent.ProcessLog. The zero value is ready to use.
type MailLog struct {
	lines  [][]byte
	queued int // number of queue IDs generated so far
}

// Printf adds a line. format begins with the name of the Postfix daemon, as in "smtpd[7]: ...".
func (l *MailLog) Printf(at time.Time, format string, args ...any) {
	line := at.UTC().AppendFormat(nil, timestampLayout)
	l.lines = append(l.lines, fmt.Appendf(append(line, " mx1 postfix/"...), format, args...))
}

// Login adds a line for a successful login from source, and returns the queue ID of the message submitted in that
// session.
func (l *MailLog) Login(at time.Time, login, source string) (id string) {
	l.queued++
	id = fmt.Sprintf("4ZkR%dz", l.queued)
	l.Printf(at, "submission/smtpd[7]: %s: client=unknown[%s], sasl_method=PLAIN, sasl_username=%s", id, source, login)
	return id
}

// FailedLogin adds a login from source with a wrong password.
func (l *MailLog) FailedLogin(at time.Time, login, source string) {
	l.Printf(at, "submission/smtpd[7]: warning: unknown[%s]: SASL LOGIN authentication failed: (reason unavailable), "+
		"sasl_username=%s", source, login)
}

// DistributedBruteForce adds one failed login from each of n addresses: 198.18.0.1, 198.18.1.1 and so on.
func (l *MailLog) DistributedBruteForce(at time.Time, login string, n int) {
	for i := range n {
		l.FailedLogin(at, login, fmt.Sprintf("198.18.%d.%d", i%250, 1+i/250))
	}
}

// Submit adds a login and a message to one remote recipient, which is either delivered or bounced.
func (l *MailLog) Submit(at time.Time, login, source, to string, delivered bool) {
	id := l.Login(at, login, source)
	status := "dsn=2.0.0, status=sent (250 2.0.0 ok)"
	if !delivered {
		status = "dsn=5.1.1, status=bounced (host mail.example.net[192.0.2.25] said: 550 5.1.1 User unknown " +
			"(in reply to RCPT TO command))"
	}

	l.Printf(at, "qmgr[8]: %s: from=<%s>, size=2000, nrcpt=1 (queue active)", id, login)
	l.Printf(at, "smtp[9]: %s: to=<%s>, relay=mail.example.net[192.0.2.25]:25, delay=0.1, delays=0/0/0/0.1, %s",
		id, to, status)
}

// ProcessLog processes the lines of l as one batch, and removes them from l.
func (a *Agent) ProcessLog(l *MailLog) {
	a.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: l.lines, Checkpoint: []byte("1")})
	l.lines = nil
}
