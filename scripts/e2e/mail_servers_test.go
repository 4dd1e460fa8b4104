//go:build linux

package e2e

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// daemon describes a mail server with one configuration, and the kind of event that its log must yield for each attack.
// An empty kind means that the server does not log the attack.
type daemon struct {
	name     string
	kind     lab.Kind
	longOnly bool // run only with MXSHIELD_TEST_LONG=1
	options  lab.Options
	logPath  string // relative to the server's directory

	relayEvent, syntaxEvent string
	pregreetEvent           string // empty for Postfix without postscreen, which detects pregreet unreliably
	hasMailboxes            bool   // the server offers IMAP and POP3
	delaysFailedLogins      bool   // each failed IMAP or POP3 login takes five seconds
	user                    string // valid login name, or "" if the server supports no logins
	loginNeedsTLS           bool   // AUTH is offered only after STARTTLS
	submissionEvent         string // event for an authenticated submission; "" means "delivered"

	agentConfig string                        // additional lines for the agent's config
	scenario    func(d *daemon, t *testing.T) // replaces runSMTPScenario for servers without SMTP
}

const eximLog, syslogLog = "log/exim/mainlog", "log/mail.log"

var daemons = []daemon{
	{
		name: "exim", kind: lab.KindExim, logPath: eximLog, user: "user1@example.org", submissionEvent: "auth_success",
		// PIPE_CONNECT is disabled because it makes this Exim tolerate pregreet from any client, which might have
		// connected before.
		options:    lab.Options{Extra: "log_selector = +smtp_protocol_error +smtp_syntax_error\npipelining_connect_advertise_hosts =\n"},
		relayEvent: "relay_denied", syntaxEvent: "protocol_error", pregreetEvent: "protocol_error",
	},
	{
		name: "opensmtpd", kind: lab.KindOpenSMTPD, logPath: syslogLog,
		// OpenSMTPD rejects a relay attempt with the same text as an unknown recipient. This version has no TLS and
		// therefore no logins. It rejects the AUTH command itself, which still counts as a failed login.
		relayEvent: "unknown_recipient", syntaxEvent: "protocol_error",
	},
	{
		name: "sendmail", kind: lab.KindSendmail, logPath: syslogLog, user: "user1@mx1.example.org", options: lab.Options{Syslog: "traditional"},
		relayEvent: "relay_denied", pregreetEvent: "pregreet",
	},
	{
		name: "dovecot", kind: lab.KindDovecot, logPath: syslogLog, user: "user1@example.org", hasMailboxes: true,
		options:    lab.Options{Syslog: "traditional", Mailboxes: true, Extra: "auth_verbose = yes\n"},
		relayEvent: "relay_denied",
	},
	{
		name: "courier", kind: lab.KindCourier, logPath: syslogLog, user: "user1@example.org", hasMailboxes: true, delaysFailedLogins: true, options: lab.Options{Syslog: "iso"},
		relayEvent: "relay_denied", syntaxEvent: "protocol_error", submissionEvent: "auth_success",
	},
	{
		name: "cyrus", kind: lab.KindCyrus, logPath: syslogLog, scenario: (*daemon).runCyrusScenario,
		agentConfig: "ports: {submission: [143, 110, 4190]}\n",
	},

	{
		name: "exim, everything logged", kind: lab.KindExim, longOnly: true, logPath: eximLog, user: "user1@example.org", submissionEvent: "auth_success",
		options:    lab.Options{Extra: "log_selector = +all\n"},
		relayEvent: "relay_denied", syntaxEvent: "protocol_error",
	},
	{
		name: "exim via syslog", kind: lab.KindExim, longOnly: true, logPath: syslogLog, user: "user1@example.org", submissionEvent: "auth_success",
		options:    lab.Options{Syslog: "iso", Extra: "log_selector = +smtp_protocol_error +smtp_syntax_error +incoming_port +incoming_interface +pid +millisec\n"},
		relayEvent: "relay_denied", syntaxEvent: "protocol_error",
	},
	{
		name: "exim via syslog without its own timestamp", kind: lab.KindExim, longOnly: true, logPath: syslogLog, user: "user1@example.org", submissionEvent: "auth_success",
		options:    lab.Options{Syslog: "traditional", Extra: "syslog_timestamp = false\nsyslog_duplication = false\nlog_selector = +smtp_protocol_error +smtp_syntax_error\n"},
		relayEvent: "relay_denied", syntaxEvent: "protocol_error",
	},
	{
		name: "sendmail, private", kind: lab.KindSendmail, longOnly: true, logPath: syslogLog, user: "user1@mx1.example.org",
		options:    lab.Options{Syslog: "iso", Extra: "define(`confPRIVACY_FLAGS', `goaway')dnl\ndefine(`confLOG_LEVEL', `15')dnl\n"},
		relayEvent: "relay_denied", pregreetEvent: "pregreet",
	},
	{
		name: "opensmtpd 7", kind: lab.KindOpenSMTPD7, longOnly: true, logPath: syslogLog, user: "user1@example.org", loginNeedsTLS: true, options: lab.Options{Syslog: "traditional"},
		relayEvent: "unknown_recipient", syntaxEvent: "protocol_error",
	},
	{
		name: "dovecot with debug", kind: lab.KindDovecot, longOnly: true, logPath: syslogLog, user: "user1@example.org", hasMailboxes: true,
		options:    lab.Options{Syslog: "iso", Mailboxes: true, Extra: "auth_verbose = yes\nauth_debug = yes\nauth_verbose_passwords = plain\n"},
		relayEvent: "relay_denied",
	},
	{
		name: "dovecot, quiet", kind: lab.KindDovecot, longOnly: true, logPath: syslogLog, user: "user1@example.org", hasMailboxes: true,
		options:    lab.Options{Syslog: "iso", Mailboxes: true, Main: map[string]string{"syslog_name": "postfix-in", "smtpd_client_port_logging": "yes"}},
		relayEvent: "relay_denied",
	},
	{
		name: "postfix 3.10 with postscreen", kind: lab.KindDovecot24, longOnly: true, logPath: syslogLog, user: "user1@example.org",
		options: lab.Options{Syslog: "iso", Postscreen: true, Main: map[string]string{
			"postscreen_greet_wait": "1s", "syslog_name": "postfix-mx", "smtpd_client_port_logging": "yes"}},
		relayEvent: "relay_denied", pregreetEvent: "pregreet",
	},
	{
		name: "dovecot 2.4", kind: lab.KindDovecot24, longOnly: true, logPath: syslogLog, user: "user1@example.org", hasMailboxes: true,
		options:    lab.Options{Syslog: "iso", Mailboxes: true, Extra: "auth_verbose = yes\nauth_verbose_passwords = plain\n"},
		relayEvent: "relay_denied",
	},
	{
		name: "dovecot 2.4, quiet", kind: lab.KindDovecot24, longOnly: true, logPath: syslogLog, user: "user1@example.org", hasMailboxes: true,
		options:    lab.Options{Syslog: "traditional", Mailboxes: true},
		relayEvent: "relay_denied",
	},
}

// TestAttacksAreDetectedOnEachMailServer attacks each supported mail server. Every rejection that a client sees must
// yield one event of the right kind for that client's address, both in the running agent and in a replay of the log. A
// sustained attack must be blocked in the kernel, legitimate mail must be accepted and counted, and an address that a
// client injects into the log must get no event.
func TestAttacksAreDetectedOnEachMailServer(t *testing.T) {
	t.Parallel()
	for _, d := range daemons {
		t.Run(d.name, func(t *testing.T) {
			if d.longOnly {
				testenv.Require(t, testenv.Long)
			}
			startTime := time.Now()
			if d.scenario != nil {
				d.scenario(&d, t)
			} else {
				d.runSMTPScenario(t)
			}
			t.Logf("%s took %.1f s", d.name, time.Since(startTime).Seconds())
		})
	}
}

// newRig starts the mail server described by d and returns a rig whose agent is configured to read its log.
func (d *daemon) newRig(t *testing.T) *rig {
	t.Helper()
	r := newRigWithoutMTA(t, "") // called first so that a download does not delay other tests
	root := requireRootFS(t, d.kind)
	ctx := t.Context()
	var err error
	work := filepath.Join(r.dir, "mta")
	r.writeConfig(fmt.Sprintf("logs: [{file: %q}]\n", filepath.Join(work, d.logPath)) + d.agentConfig)
	startTime := time.Now()
	if slices.Contains([]lab.Kind{lab.KindDovecot, lab.KindDovecot24, lab.KindSieve, lab.KindSieve24}, d.kind) {
		r.mta, err = lab.StartPostfix(ctx, r.host, root, work, d.options)
	} else {
		r.mta, err = lab.StartDaemon(ctx, r.host, d.kind, root, work, d.options)
	}
	if err != nil {
		r.mta = nil // the cleanup would treat an interface holding a nil pointer as non-nil
		t.Fatal(err)
	}
	t.Logf("%s started in %.1f s", r.mta.Name(), time.Since(startTime).Seconds())
	r.env = append(os.Environ(), "PATH="+r.mta.Bin()+":"+os.Getenv("PATH"))
	return r
}

// expectation is the number of events of one kind that the log must yield for one source.
type expectation struct {
	what   string
	source netip.Addr
	event  string
	count  int
}

// expectations lists the events that a scenario must produce.
type expectations []expectation

// add expects count events for source. It fails the test unless saw, the number of rejections or successes that the
// client observed, equals count.
func (x *expectations) add(t *testing.T, what string, source netip.Addr, event string, count, saw int) {
	t.Helper()
	if saw != count {
		t.Errorf("%s: the client was rejected or served %d times, want %d", what, saw, count)
	}
	if event != "" {
		*x = append(*x, expectation{what, source, event, count})
	}
}

func (d *daemon) runSMTPScenario(t *testing.T) {
	r := d.newRig(t)
	r.start()
	ctx := t.Context()
	net := r.topology.Net
	light := lab.Sources(lab.Attack4, 12)
	six := lab.Sources(lab.Attack6, 3)
	heavy := lab.Sources(netip.MustParsePrefix("198.18.9.0/24"), 2)
	mailbox := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(lab.MX4, port) }
	login := lab.Talk{Reply: waitTimeout, TLS: d.loginNeedsTLS}
	var want expectations
	expect := func(what string, source netip.Addr, event string, count, saw int) {
		t.Helper()
		want.add(t, what, source, event, count, saw)
	}

	// Each attack stays below the block threshold, so that nothing is dropped and every count is exact.
	x := lab.RunDictionaryAttack(ctx, net, light[0], mxAddr, lab.DictionaryOptions{Recipients: 5, PerSession: 3})
	expect("dictionary", light[0], "unknown_recipient", 5, x.Rejected)
	x = lab.RunDictionaryAttack(ctx, net, six[0], mxAddr6, lab.DictionaryOptions{Recipients: 4})
	expect("dictionary over IPv6", six[0], "unknown_recipient", 4, x.Rejected)
	x = lab.RelayProbe(ctx, net, light[1], mxAddr, lab.RelayOptions{Attempts: 2})
	expect("relay probe", light[1], d.relayEvent, 2, x.Rejected)
	// The logins run concurrently because Dovecot responds to failures only twice per second.
	var logins [4]lab.Result
	var wg sync.WaitGroup
	wg.Go(func() {
		logins[0] = lab.RunSASLBruteForce(ctx, net, light[2], submissionAddr, lab.SASLOptions{Talk: login, Attempts: 4, PerSession: 2})
	})
	wg.Go(func() {
		logins[1] = lab.RunSASLBruteForce(ctx, net, light[3], submissionAddr, lab.SASLOptions{Talk: login, Attempts: 2, Mechanism: "PLAIN"})
	})
	tries := 3
	if d.delaysFailedLogins {
		tries = 1
	}
	if d.hasMailboxes {
		wg.Go(func() {
			logins[2] = lab.RunMailboxBruteForce(ctx, net, light[4], mailbox(143), lab.MailboxOptions{Attempts: tries, PerSession: 2})
		})
		wg.Go(func() {
			logins[3] = lab.RunMailboxBruteForce(ctx, net, light[5], mailbox(110), lab.MailboxOptions{Attempts: tries, PerSession: 2, Mechanism: "PLAIN"})
		})
	}
	wg.Wait()
	expect("AUTH LOGIN", light[2], "auth_failure", 4, logins[0].Rejected)
	expect("AUTH PLAIN", light[3], "auth_failure", 2, logins[1].Rejected)
	if d.hasMailboxes {
		expect("IMAP LOGIN", light[4], "auth_failure", tries, logins[2].Rejected)
		expect("POP3 AUTH", light[5], "auth_failure", tries, logins[3].Rejected)
		x = lab.RunMailboxBruteForce(ctx, net, light[6], mailbox(143), lab.MailboxOptions{Attempts: 1, Users: []string{d.user}, Password: "secret"})
		expect("IMAP login that works", light[6], "auth_success", 1, x.Accepted)
		x = lab.RunMailboxBruteForce(ctx, net, light[6], mailbox(110), lab.MailboxOptions{Attempts: 1, Users: []string{d.user}, Password: "secret"})
		want[len(want)-1].count += x.Accepted
	}
	n := countRejections(lab.SendCommands(ctx, net, light[7], mxAddr, lab.Talk{}, []string{"EHLO x", "BLURB x", "BLURB y", "QUIT"}))
	expect("syntax errors", light[7], d.syntaxEvent, 2, n)
	if d.pregreetEvent != "" {
		early := lab.Sources(lab.GreetDelay4, 1)[0]
		lab.Pregreet(ctx, net, early, mxAddr, lab.PregreetOptions{})
		expect("pregreet", early, d.pregreetEvent, 1, 1)
	}
	if d.kind == lab.KindOpenSMTPD || d.kind == lab.KindOpenSMTPD7 {
		// OpenSMTPD accepts a quote after the recipient and logs it unescaped.
		n = countRejections(lab.SendCommands(ctx, net, light[9], mxAddr, lab.Talk{}, []string{"EHLO x", "MAIL FROM:<a@example.net>", `RCPT TO:<nobody@example.org> NOTIFY=NEVER"`, "QUIT"}))
		expect("a quote after a recipient", light[9], "unknown_recipient", 1, n)
	}
	// A valid recipient without a message must not count as a delivery.
	lab.SendCommands(ctx, net, light[8], mxAddr, lab.Talk{}, []string{"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "RSET", "QUIT"})
	expect("a recipient and no message", light[8], "delivered", 0, 0)

	h := lab.SendLegitimateMail(ctx, net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 3})
	expect("legitimate mail", lab.Legitimate4, "delivered", 3, h.Accepted)
	h = lab.SendLegitimateMail(ctx, net, lab.Legitimate6, mxAddr6, lab.LegitimateOptions{Messages: 1})
	expect("legitimate mail over IPv6", lab.Legitimate6, "delivered", 1, h.Accepted)
	if d.user != "" {
		user := netip.MustParseAddr("203.0.113.20")
		h = lab.SendLegitimateMail(ctx, net, user, submissionAddr, lab.LegitimateOptions{Talk: login, User: d.user, Password: "secret"})
		event := "delivered"
		if d.submissionEvent != "" {
			event = d.submissionEvent
		}
		expect(userMailLabel, user, event, 1, h.Accepted)
	}
	d.injectForgedLogText(r)
	want.verify(t, r)

	// Finally, attack until the sources are blocked.
	plain := lab.Talk{Connect: time.Second, Reply: 2 * time.Second}
	guess := lab.DictionaryOptions{Talk: plain, Recipients: 40, PerSession: 4}
	wg.Go(func() { lab.RunDictionaryAttack(ctx, net, heavy[0], mxAddr, guess) })
	wg.Go(func() { lab.RunDictionaryAttack(ctx, net, six[1], mxAddr6, guess) })
	// Without auth_verbose, Dovecot logs only the last user name of a session with several failures, and a repeated
	// name scores little.
	brute := lab.SASLOptions{Talk: plain, Attempts: 20, PerSession: 2}
	switch {
	case d.hasMailboxes && !d.delaysFailedLogins:
		wg.Go(func() { lab.RunMailboxBruteForce(ctx, net, heavy[1], mailbox(143), brute) })
	case d.user != "":
		brute.TLS = d.loginNeedsTLS
		wg.Go(func() { lab.RunSASLBruteForce(ctx, net, heavy[1], submissionAddr, brute) })
	}
	wg.Wait()
	d.expectBlocked(r, heavy[0], mxAddr, block.Dictionary)
	d.expectBlocked(r, six[1], mxAddr6, block.Dictionary)
	if d.user != "" { // a server without logins cannot be brute-forced
		d.expectBlocked(r, heavy[1], mxAddr, block.AuthBrute)
	}
	if h := lab.SendLegitimateMail(ctx, net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 1}); h.Accepted != 1 || r.why(lab.Legitimate4).Decision.Drop {
		t.Errorf("legitimate sender after the attacks: %+v", h.Result)
	}
}

const userMailLabel = "a user's mail"

// verify compares the expectations with a replay of the log and with the agent's counts, and checks that no source is
// blocked yet.
func (x expectations) verify(t *testing.T, r *rig) {
	t.Helper()
	r.awaitLogRead()
	got := replayEventCounts(t, r.mta.LogPath())
	for _, w := range x {
		if n := got[w.source][w.event]; n != w.count {
			t.Errorf("replay, %s from %s: %d %s events, want %d; all: %v", w.what, w.source, n, w.event, w.count, got[w.source])
		}
		if w.event == "auth_failure" { // it is held back for ten seconds if its session may still succeed
			r.eventually(w.what+" is counted", func() bool {
				return int(eventCount(r.why(w.source), w.event)) >= w.count
			})
		}
		known := r.why(w.source)
		n := int(eventCount(known, w.event))
		switch w.event {
		case "delivered":
			n = 0
			if known.Known != nil {
				n = int(known.Known.Accepted)
			}
			if w.what == userMailLabel { // authenticated submissions are not counted as accepted mail
				n = w.count
			}
		case "auth_success":
			n = w.count // a successful login is a credit, which the why command does not count
		}
		if n != w.count {
			t.Errorf("agent, %s from %s: %d %s events, want %d", w.what, w.source, n, w.event, w.count)
		}
		if known.Decision.Drop {
			t.Errorf("%s: %s is blocked: %s", w.what, w.source, known.Words)
		}
	}
	if got[victim] != nil {
		t.Errorf("replay blames the victim: %v", got[victim])
	}
	if w := r.why(victim); w.Decision.Drop || w.Known != nil || len(w.Entries) > 0 {
		t.Errorf("the victim is blamed: %s", w.Words)
	}
}

func (d *daemon) expectBlocked(r *rig, a netip.Addr, to netip.AddrPort, cause block.Cause) {
	r.t.Helper()
	w := r.awaitBlock(a)
	if w.Decision.By == nil || w.Decision.By.Cause != cause {
		r.t.Errorf("%s: %s, want %s", a, w.Words, cause)
	}
	if !r.connectTimesOut(a, to) {
		r.t.Errorf("%s can still connect", a)
	}
}

// countRejections returns the number of 4xx and 5xx replies.
func countRejections(replies []string) (n int) {
	for _, s := range replies {
		if s[0] == '4' || s[0] == '5' {
			n++
		}
	}
	return n
}

// courierLinePadding is a login name that exactly fills the first line when Courier's logger splits a long message.
var courierLinePadding = strings.Repeat("A", 486)

var victim = netip.MustParseAddr("198.51.100.9")

// injectForgedLogText sends text that imitates the log lines of each mail server in every field that a client controls.
func (d *daemon) injectForgedLogText(r *rig) {
	r.t.Helper()
	ctx := r.t.Context()
	net := r.topology.Net
	v := victim.String()
	texts := []string{
		"x) [" + v + "] F=<a@example.net> rejected RCPT <b@example.org>: Unrouteable address",
		"x [" + v + "], reject=550 5.1.1 <x>... User unknown",
		"x>, method=PLAIN, rip=" + v + ", lip=192.0.2.25, session=<x>",
		"x," + v + "): unknown user",
		"x from mail[" + v + "]: 550 5.1.1 <x>: Recipient address rejected: User unknown in virtual mailbox table",
		`x" H=[` + v + "] unrecognized command",
		`x" result="550 Invalid recipient: x" 0123456789abcdef smtp connected address=` + v + " host=x",
		"x, relay=[" + v + "]", "x rhost=" + v, "[" + v + "]", v,
	}
	// Each attempt has its own source in a separate /24, so that no source is blocked because of the others.
	source := func(i, n int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(100 + i*6 + n), 7}) }
	var hasty lab.Talk
	if d.delaysFailedLogins { // the server logs the failure before its delay, so there is no need to wait
		hasty.Reply = time.Second
	}
	var wg sync.WaitGroup
	busy := make(chan struct{}, 6)
	do := func(f func()) {
		busy <- struct{}{}
		wg.Go(func() {
			f()
			<-busy
		})
	}
	for i, text := range texts {
		quoted := `<"` + text + `"@example.org>`
		for n, lines := range [][]string{
			{"EHLO " + text, "MAIL FROM:<a@example.net>", "RCPT TO:<nobody@example.org>"},
			{"HELO " + strings.ReplaceAll(text, " ", "_"), "MAIL FROM:<a@example.net>", "RCPT TO:<nobody@example.org>"},
			{"EHLO x", "MAIL FROM:" + quoted, "RCPT TO:<nobody@example.org>"},
			{"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:" + quoted, "RCPT TO:<" + text + ">", "VRFY " + text, text},
		} {
			do(func() { lab.SendCommands(ctx, net, source(i, n), mxAddr, lab.Talk{}, lines) })
		}
		if d.user != "" && i%3 == 0 {
			o := lab.SASLOptions{
				Talk:      lab.Talk{TLS: d.loginNeedsTLS},
				Attempts:  1,
				Users:     []string{text},
				Mechanism: "PLAIN",
			}
			do(func() { lab.RunSASLBruteForce(ctx, net, source(i, 4), submissionAddr, o) })
		}
		if d.hasMailboxes && (i == 2 || i == 3 || i == 8) { // only three texts, because each takes Dovecot half a second
			o := lab.MailboxOptions{Talk: hasty, Attempts: 1, Users: []string{text}}
			do(func() { lab.RunMailboxBruteForce(ctx, net, source(i, 5), netip.AddrPortFrom(lab.MX4, 143), o) })
		}
	}
	if d.kind == lab.KindCourier {
		// Courier's logger starts a new line after the 486th character of a login name, and ends that line at the
		// 997th.
		whole := func(s, end string) string { return s + strings.Repeat("B", 511-len(s)-len(end)) + end }
		for i, text := range []string{
			"badlogin: x [" + v + "] plaintext",
			"LOGIN FAILED, user=x, ip=[::ffff:" + v + "], port=[1]",
			whole("LOGIN FAILED, user=", ", ip=[::ffff:"+v+"]") + "x",
			whole("LOGIN FAILED, user=", ", ip=[::ffff:"+v+"], port=[1]") + "x",
			whole("Connection, ip=[::ffff:"+v+"], port=[1]", "") + "x",
		} {
			for n, port := range []uint16{143, 110} {
				o := lab.MailboxOptions{Talk: hasty, Attempts: 1, Users: []string{courierLinePadding + text}}
				wg.Go(func() {
					lab.RunMailboxBruteForce(ctx, net, source(len(texts)+i, n), netip.AddrPortFrom(lab.MX4, port), o)
				})
			}
		}
	}
	wg.Wait()
	if d.kind == lab.KindCourier {
		r.eventually("the long login name is in the log", func() bool {
			return countLines(r.t, r.mta.LogPath(), "user="+courierLinePadding) > 0
		})
	}
	if n := countLines(r.t, r.mta.LogPath(), v); n < len(texts) {
		r.t.Errorf("the victim's address appears in the log only %d times", n)
	}
}

// replayEventCounts runs `mxshield-agent replay --events` on a log and counts the events by source and kind.
func replayEventCounts(t *testing.T, path string) map[netip.Addr]map[string]int {
	t.Helper()
	cmd := exec.Command(filepath.Join(binDir, "mxshield-agent"), "replay", "--events", "-o", "json", path)
	var out, errs bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &errs
	if err := cmd.Run(); err != nil {
		t.Fatalf("replay: %v: %s", err, errs.Bytes())
	}
	got := map[netip.Addr]map[string]int{}
	in := bufio.NewScanner(&out)
	for in.Scan() {
		var e struct {
			Source netip.Addr
			Event  string
			Count  int
		}
		if err := json.Unmarshal(in.Bytes(), &e); err != nil {
			t.Fatalf("replay printed %q: %v", in.Text(), err)
		}
		if got[e.Source] == nil {
			got[e.Source] = map[string]int{}
		}
		got[e.Source][e.Event] += max(1, e.Count)
	}
	if len(got) == 0 {
		t.Fatal("replay printed nothing")
	}
	return got
}

// TestEachMailServerHasShortScenario checks that every supported mail server is tested without MXSHIELD_TEST_LONG.
func TestEachMailServerHasShortScenario(t *testing.T) {
	for _, k := range []lab.Kind{lab.KindExim, lab.KindOpenSMTPD, lab.KindSendmail, lab.KindDovecot, lab.KindCourier, lab.KindCyrus} {
		if !slices.ContainsFunc(daemons, func(d daemon) bool { return d.kind == k && !d.longOnly }) {
			t.Errorf("no short scenario for %s", k)
		}
	}
}

// TestEximRejectLogIgnoresForgedHeaders replays Exim's reject log, which contains the client-supplied headers of
// rejected messages. An address in those headers must get no event.
func TestEximRejectLogIgnoresForgedHeaders(t *testing.T) {
	d := daemon{
		name:    "exim",
		kind:    lab.KindExim,
		logPath: eximLog,
		options: lab.Options{
			Extra: "acl_smtp_data = acl_lab_data\n\nbegin acl\nacl_lab_data:\n  deny message = not today\n",
		},
	}
	r := d.newRig(t)
	forged := "2026-03-02 10:00:00 H=(x) [" + victim.String() + "] F=<a@example.net> rejected RCPT <b@example.org>: Unrouteable address"
	src := lab.Sources(lab.Attack4, 1)[0]
	// The headers include folded lines, a timestamp used as a header name, and bare CR and LF line endings.
	headers := "Subject: x\r\n " + forged + "\r\n\t" + forged + "\r\n" + strings.Replace(forged, " ", "T", 1) +
		"\r\n2026-03-02T10:00:00+00:00 mx exim[1]: " + forged + "\r\nTo: x\r" + forged + "\n" + forged + "\r\n\r\n."
	lab.SendCommands(t.Context(), r.topology.Net, src, mxAddr, lab.Talk{}, []string{"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "DATA", headers, "QUIT"})
	reject := filepath.Join(filepath.Dir(r.mta.LogPath()), "rejectlog")
	r.eventually("the rejection is in the reject log", func() bool {
		b, err := os.ReadFile(reject)
		return err == nil && bytes.Contains(b, []byte("not today"))
	})
	if n := countLines(t, reject, victim.String()); n < 3 {
		t.Errorf("the victim's address appears in the reject log only %d times", n)
	}
	if got := replayEventCounts(t, reject); got[victim] != nil || len(got[src]) == 0 {
		b, _ := os.ReadFile(reject)
		t.Errorf("replay of the reject log: %v\n%s", got, b)
	}
}
