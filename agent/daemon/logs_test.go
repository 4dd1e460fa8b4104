package daemon

import (
	"compress/gzip"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A mailLog builds a synthetic Postfix log.
type mailLog struct {
	strings.Builder
	deliveries int
}

func (l *mailLog) printf(at time.Time, format string, args ...any) {
	fmt.Fprintf(l, at.UTC().Format("2006-01-02T15:04:05.000000Z")+" mx1 postfix/"+format+"\n", args...)
}

// addDelivery logs the delivery of a message from source to a local user.
func (l *mailLog) addDelivery(at time.Time, source string) {
	l.deliveries++
	id := fmt.Sprintf("4ZkQ%dz", l.deliveries)
	l.printf(at, "smtpd[7]: %s: client=mail.example.net[%s]", id, source)
	l.printf(at, "qmgr[8]: %s: from=<news%d@example.net>, size=2000, nrcpt=1 (queue active)", id, l.deliveries)
	l.printf(at, "lmtp[9]: %s: to=<reader%d@example.org>, relay=mx1[private/lmtp], delay=0.1, delays=0/0/0/0.1, "+
		"dsn=2.0.0, status=sent (250 2.0.0 ok)", id, l.deliveries%30)
}

// addDictionaryAttack logs n unknown recipients from source, one per second.
func (l *mailLog) addDictionaryAttack(at time.Time, source string, n int) {
	const format = "smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s>: Recipient address rejected: " +
		"User unknown in local recipient table; from=<a@example.com> to=<%[2]s> proto=ESMTP helo=<x>"
	for i := range n {
		recipient := fmt.Sprintf("nobody%d.%s@example.org", i, source)
		l.printf(at.Add(time.Duration(i)*time.Second), format, source, recipient)
	}
}

func gzipText(t *testing.T, text string) string {
	t.Helper()
	var compressed strings.Builder
	zw := gzip.NewWriter(&compressed)
	fmt.Fprint(zw, text)
	if err := zw.Close(); err != nil {
		t.Fatal(err)
	}
	return compressed.String()
}

// wantCounts checks the numbers of known senders and blocks in a status.
func wantCounts(t *testing.T, when string, s control.Status, want senderAndBlockCounts) {
	t.Helper()
	if s.KnownSenders != want.knownSenders {
		t.Errorf("%s: %d known senders, want %d", when, s.KnownSenders, want.knownSenders)
	}
	if s.Blocks.Blocks != want.blocks {
		t.Errorf("%s: %d blocks, want %d", when, s.Blocks.Blocks, want.blocks)
	}
}

type senderAndBlockCounts struct{ knownSenders, blocks int }

// On its first start, the agent must learn known senders from weeks of rotated logs, and block only the sources that
// were attacking just before the start. A second start must not count the rotated logs again.
func TestFirstStartReadsRotatedLogs(t *testing.T) {
	t.Parallel()
	const (
		knownSender     = "198.18.0.1"
		earlierAttacker = "198.18.1.1"
		unknownClient   = "198.18.2.1"
		recentAttacker  = "198.18.3.1"
	)
	const longAttack, shortAttack = 200, 100 // numbers of unknown recipients
	now := time.Now()
	hoursAgo := func(n int) time.Time { return now.Add(-time.Duration(n) * time.Hour) }

	// The known sender has delivered a message every hour for 60 hours in each of two rotated logs.
	var oldest, rotated, current mailLog
	for i := range 60 {
		oldest.addDelivery(hoursAgo(200-i), knownSender)
		rotated.addDelivery(hoursAgo(90-i), knownSender)
	}
	rotated.addDictionaryAttack(hoursAgo(29), earlierAttacker, longAttack)
	current.addDictionaryAttack(hoursAgo(1), earlierAttacker, longAttack)
	current.addDictionaryAttack(now.Add(-4*time.Minute), recentAttacker, longAttack)

	dir := t.TempDir()
	path := filepath.Join(dir, "mail.log")
	writeFile(t, path+".2.gz", gzipText(t, oldest.String()))
	writeFile(t, path+".1", rotated.String())
	writeFile(t, path, current.String())

	// Only the two attacks in the current log count as events, and only the recent one causes a block.
	inputs := fmt.Sprintf("  - {file: %s}\n", path)
	agent := startAgent(t, dir, inputs)
	status := agent.awaitStatus("the log read", func(s *control.Status) bool {
		return s.Events["unknown_recipient"] == 2*longAttack && s.Blocks.Blocks > 0
	})
	wantCounts(t, "after the first start", status, senderAndBlockCounts{knownSenders: 1, blocks: 1})

	// A short attack blocks the two other clients, but not the known sender. With the weights of startAgent, it has
	// twice the points of the threshold.
	var added mailLog
	for _, client := range []string{knownSender, unknownClient, earlierAttacker} {
		added.addDictionaryAttack(time.Now().Add(-2*time.Minute), client, shortAttack)
	}
	appendFile(t, path, added.String())
	status = agent.awaitStatus("the new lines read", func(s *control.Status) bool {
		return s.Events["unknown_recipient"] == 2*longAttack+3*shortAttack && s.Blocks.Blocks >= 3
	})
	want := senderAndBlockCounts{knownSenders: 1, blocks: 3}
	wantCounts(t, "after the new attacks", status, want)

	agent.stop()
	agent = startAgent(t, dir, inputs)
	status = agent.awaitStatus("started", func(s *control.Status) bool { return s.KnownSenders > 0 })
	wantCounts(t, "after a restart", status, want)
}

// Two logs that span many hours are read concurrently, as on a first start, and one is four times as long as the other.
// A failed login that appears in both must count once, which requires that neither log is read far ahead of the other.
func TestLoginFailureInTwoLogsCountsOnce(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	logs := filepath.Join(dir, "log")
	if err := os.Mkdir(logs, 0o700); err != nil {
		t.Fatal(err)
	}

	// Every ten seconds, one of 90 clients fails to log in. Both logs record that, and mail.log has other lines too.
	const failures, clients, otherLines = 6000, 90, 7
	const interval = 10 * time.Second
	var mail, dovecot strings.Builder
	start := time.Now().Add(-failures * interval)
	for i := range failures {
		number := i % clients
		client := fmt.Sprintf("101.%d.%d.7", number/16, number%16*16) // each in a different /20
		at := start.Add(time.Duration(i) * interval)
		stamp := at.UTC().Format("2006-01-02T15:04:05.000000Z")
		fmt.Fprintf(&mail, "%s mx1 postfix/submission/smtpd[7]: warning: unknown[%s]: "+
			"SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=user%d@example.org\n", stamp, client, i)
		fmt.Fprintf(&dovecot, "%s mx1 dovecot: auth: passwd-file(user%d@example.org,%s): Password mismatch\n",
			stamp, i, client)
		for range otherLines {
			fmt.Fprintf(&mail, "%s mx1 postfix/anvil[9]: statistics: max cache size 3\n", stamp)
		}
	}

	// An input counts its lines before they are processed, so a last event in each log marks the end.
	for i, log := range []*strings.Builder{&mail, &dovecot} {
		fmt.Fprintf(log, "%s mx1 postfix/smtpd[%d]: connect from unknown[198.18.0.%[2]d]\n",
			time.Now().UTC().Format(time.RFC3339), i+1)
	}
	writeFile(t, filepath.Join(logs, "mail.log"), mail.String())
	writeFile(t, filepath.Join(logs, "dovecot.log"), dovecot.String())

	const allLines = failures*(2+otherLines) + 2
	agent := startAgent(t, dir, fmt.Sprintf("  - {file: %s/*.log}\n", logs))
	s := agent.awaitStatus("at the end", func(s *control.Status) bool {
		// The inputs are the pattern, with the sum of the lines, and its two files.
		return len(s.Inputs) == 3 && s.Inputs[0].Lines == allLines && s.Events["connect"] == 2
	})
	if got := s.Events["auth_failure"]; got != failures {
		t.Errorf("the agent counted %d failed logins, want %d", got, failures)
	}
}

// The test runs as root, whose messages a syslog socket always trusts.
func TestSyslogInputAppearsInStatus(t *testing.T) {
	t.Parallel()
	testenv.Require(t, testenv.Root)
	dir := t.TempDir()
	path := filepath.Join(dir, "log")
	inputs := fmt.Sprintf("  - {syslog: \"unixgram:%s\", users: [nobody]}\n  - {file: %s/none.log}\n", path, dir)
	agent := startAgent(t, dir, inputs)
	agent.awaitStatus("listening", func(s *control.Status) bool { return s.Inputs[0].State == "following" })

	conn, err := net.Dial("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	const messages = 7
	for range messages {
		line := "<22>" + time.Now().Format(time.Stamp) + " mx1 postfix/smtpd[7]: NOQUEUE: reject: " +
			"RCPT from unknown[198.18.0.1]: 550 5.1.1 <x@example.org>: Recipient address rejected: " +
			"User unknown in virtual mailbox table; from=<s@example.net> to=<x@example.org> proto=ESMTP helo=<h>"
		if _, err := conn.Write([]byte(line)); err != nil {
			t.Fatal(err)
		}
	}

	// The status reads the input's counters and the events at different moments.
	s := agent.awaitStatus("counted", func(s *control.Status) bool {
		trusted := min(s.Events["unknown_recipient"], s.Inputs[0].Lines)
		return trusted+s.Inputs[0].Untrusted >= messages
	})
	if got := s.Events["unknown_recipient"]; got != messages {
		t.Errorf("the agent counted %d unknown recipients, want %d", got, messages)
	}
	if got := s.Inputs[0]; got.ID != "syslog:unixgram:"+path || got.Untrusted != 0 || got.Lines != messages {
		t.Errorf("syslog input = %+v, want the socket %s with %d trusted lines", got, path, messages)
	}
	agent.awaitStatus("waiting for the missing file", func(s *control.Status) bool {
		return s.Inputs[1].State == "waiting"
	})
}
