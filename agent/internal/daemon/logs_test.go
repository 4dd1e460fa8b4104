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

// On its first start, the agent must learn known senders from weeks of rotated logs, and block only the sources that
// were attacking just before the start. A second start must not count the rotated logs again.
func TestFirstStartReadsRotatedLogs(t *testing.T) {
	t.Parallel()
	const knownSender, attacker, unknownClient, recentAttacker = "198.18.0.1", "198.18.1.1", "198.18.2.1", "198.18.3.1"
	dir := t.TempDir()

	now := time.Now()
	var older, old, log mailLog
	for i := range 60 {
		older.addDelivery(now.Add(-time.Duration(200-i)*time.Hour), knownSender)
		old.addDelivery(now.Add(-time.Duration(90-i)*time.Hour), knownSender)
	}
	old.addDictionaryAttack(now.Add(-29*time.Hour), attacker, 200)
	log.addDictionaryAttack(now.Add(-time.Hour), attacker, 200)
	log.addDictionaryAttack(now.Add(-4*time.Minute), recentAttacker, 200)

	var compressed strings.Builder
	zw := gzip.NewWriter(&compressed)
	fmt.Fprint(zw, older.String())
	if err := zw.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "mail.log")
	writeFile(t, path+".2.gz", compressed.String())
	writeFile(t, path+".1", old.String())
	writeFile(t, path, log.String())

	inputs := fmt.Sprintf("  - {file: %s}\n", path)
	agent := startAgent(t, dir, inputs)
	lines := uint64(strings.Count(log.String(), "\n"))
	status := agent.awaitStatus("the log read", func(status *control.Status) bool {
		return status.Events["unknown_recipient"] == lines && status.Blocks.Blocks > 0
	})
	if status.KnownSenders != 1 || status.Blocks.Blocks != 1 {
		t.Errorf("after the first start: %d known senders and %d blocks, want 1 and 1", status.KnownSenders, status.Blocks.Blocks)
	}

	// This many unknown recipients cause a block for an unknown client, but not for a known sender. startAgent sets the
	// weights to a fifth of their defaults.
	log = mailLog{}
	log.addDictionaryAttack(time.Now().Add(-2*time.Minute), knownSender, 100)
	log.addDictionaryAttack(time.Now().Add(-2*time.Minute), unknownClient, 100)
	log.addDictionaryAttack(time.Now().Add(-2*time.Minute), attacker, 100)
	appendFile(t, path, log.String())
	status = agent.awaitStatus("the new lines read", func(status *control.Status) bool {
		return status.Events["unknown_recipient"] == lines+300 && status.Blocks.Blocks > 2
	})
	if status.Blocks.Blocks != 3 {
		t.Errorf("after the new attacks: %d blocks, want 3", status.Blocks.Blocks)
	}

	agent.stop()
	before := status.KnownSenders
	agent = startAgent(t, dir, inputs)
	status = agent.awaitStatus("started", func(status *control.Status) bool { return status.KnownSenders > 0 })
	if status.KnownSenders != before || status.Blocks.Blocks != 3 {
		t.Errorf("after a restart: %d known senders and %d blocks, want %d and 3", status.KnownSenders, status.Blocks.Blocks, before)
	}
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

	var mail, dovecot strings.Builder
	const n = 6000
	at := time.Now().Add(-n * 10 * time.Second)
	for i := range n {
		client := fmt.Sprintf("101.%d.%d.7", i%90/16, i%90%16*16)
		stamp := at.Add(time.Duration(i) * 10 * time.Second).UTC().Format("2006-01-02T15:04:05.000000Z")
		fmt.Fprintf(&mail, "%s mx1 postfix/submission/smtpd[7]: warning: unknown[%s]: "+
			"SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=user%d@example.org\n", stamp, client, i)
		fmt.Fprintf(&dovecot, "%s mx1 dovecot: auth: passwd-file(user%d@example.org,%s): Password mismatch\n",
			stamp, i, client)
		for range 7 {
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

	agent := startAgent(t, dir, fmt.Sprintf("  - {file: %s/*.log}\n", logs))
	s := agent.awaitStatus("at the end", func(s *control.Status) bool {
		return len(s.Inputs) == 3 && s.Inputs[0].Lines == 9*n+2 && s.Events["connect"] == 2
	})
	if got := s.Events["auth_failure"]; got != n {
		t.Errorf("the agent counted %d failed logins, want %d", got, n)
	}
}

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
	for range 7 {
		line := "<22>" + time.Now().Format(time.Stamp) + " mx1 postfix/smtpd[7]: NOQUEUE: reject: " +
			"RCPT from unknown[198.18.0.1]: 550 5.1.1 <x@example.org>: Recipient address rejected: " +
			"User unknown in virtual mailbox table; from=<s@example.net> to=<x@example.org> proto=ESMTP helo=<h>"
		if _, err := conn.Write([]byte(line)); err != nil {
			t.Fatal(err)
		}
	}

	// The status reads the input's counters and the events at different moments.
	s := agent.awaitStatus("counted", func(s *control.Status) bool {
		return min(s.Events["unknown_recipient"], s.Inputs[0].Lines)+s.Inputs[0].Untrusted >= 7
	})
	if got := s.Events["unknown_recipient"]; got != 7 {
		t.Errorf("%d events, want 7", got)
	}
	if got := s.Inputs[0]; got.ID != "syslog:unixgram:"+path || got.Untrusted != 0 || got.Lines != 7 {
		t.Errorf("syslog input = %+v, want the socket %s with 7 trusted lines", got, path)
	}
	if got := s.Inputs[1].State; got != "waiting" {
		t.Errorf("state of the missing file = %q, want waiting", got)
	}
}
