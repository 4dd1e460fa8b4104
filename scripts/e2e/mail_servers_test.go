//go:build linux

package e2e

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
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
	"github.com/mxshield/mxshield/agent/control"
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

// eximErrorLogging makes Exim log protocol and syntax errors.
const eximErrorLogging = "log_selector = +smtp_protocol_error +smtp_syntax_error"

var daemons = []daemon{
	{
		name:    "exim",
		kind:    lab.KindExim,
		logPath: eximLog,
		// PIPE_CONNECT is disabled because it makes this Exim tolerate pregreet from any client, which might have
		// connected before.
		options:         lab.Options{Extra: eximErrorLogging + "\npipelining_connect_advertise_hosts =\n"},
		user:            "user1@example.org",
		submissionEvent: "auth_success",
		relayEvent:      "relay_denied",
		syntaxEvent:     "protocol_error",
		pregreetEvent:   "protocol_error",
	},
	{
		name:    "opensmtpd",
		kind:    lab.KindOpenSMTPD,
		logPath: syslogLog,
		// OpenSMTPD rejects a relay attempt with the same text as an unknown recipient. This version has no TLS and
		// therefore no logins. It rejects the AUTH command itself, which still counts as a failed login.
		relayEvent:  "unknown_recipient",
		syntaxEvent: "protocol_error",
	},
	{
		name:          "sendmail",
		kind:          lab.KindSendmail,
		logPath:       syslogLog,
		options:       lab.Options{Syslog: "traditional"},
		user:          "user1@mx1.example.org",
		relayEvent:    "relay_denied",
		pregreetEvent: "pregreet",
	},
	{
		name:         "dovecot",
		kind:         lab.KindDovecot,
		logPath:      syslogLog,
		options:      lab.Options{Syslog: "traditional", Mailboxes: true, Extra: "auth_verbose = yes\n"},
		user:         "user1@example.org",
		hasMailboxes: true,
		relayEvent:   "relay_denied",
	},
	{
		name:               "courier",
		kind:               lab.KindCourier,
		logPath:            syslogLog,
		options:            lab.Options{Syslog: "iso"},
		user:               "user1@example.org",
		hasMailboxes:       true,
		delaysFailedLogins: true,
		submissionEvent:    "auth_success",
		relayEvent:         "relay_denied",
		syntaxEvent:        "protocol_error",
	},
	{
		name:        "cyrus",
		kind:        lab.KindCyrus,
		logPath:     syslogLog,
		scenario:    (*daemon).runCyrusScenario,
		agentConfig: "ports: {submission: [143, 110, 4190]}\n",
	},

	// Other versions and log settings.
	{
		name:            "exim, everything logged",
		kind:            lab.KindExim,
		longOnly:        true,
		logPath:         eximLog,
		options:         lab.Options{Extra: "log_selector = +all\n"},
		user:            "user1@example.org",
		submissionEvent: "auth_success",
		relayEvent:      "relay_denied",
		syntaxEvent:     "protocol_error",
	},
	{
		name:     "exim via syslog",
		kind:     lab.KindExim,
		longOnly: true,
		logPath:  syslogLog,
		options: lab.Options{
			Syslog: "iso",
			Extra:  eximErrorLogging + " +incoming_port +incoming_interface +pid +millisec\n",
		},
		user:            "user1@example.org",
		submissionEvent: "auth_success",
		relayEvent:      "relay_denied",
		syntaxEvent:     "protocol_error",
	},
	{
		name:     "exim via syslog without its own timestamp",
		kind:     lab.KindExim,
		longOnly: true,
		logPath:  syslogLog,
		options: lab.Options{
			Syslog: "traditional",
			Extra:  "syslog_timestamp = false\nsyslog_duplication = false\n" + eximErrorLogging + "\n",
		},
		user:            "user1@example.org",
		submissionEvent: "auth_success",
		relayEvent:      "relay_denied",
		syntaxEvent:     "protocol_error",
	},
	{
		name:     "sendmail, private",
		kind:     lab.KindSendmail,
		longOnly: true,
		logPath:  syslogLog,
		options: lab.Options{
			Syslog: "iso",
			Extra:  "define(`confPRIVACY_FLAGS', `goaway')dnl\ndefine(`confLOG_LEVEL', `15')dnl\n",
		},
		user:          "user1@mx1.example.org",
		relayEvent:    "relay_denied",
		pregreetEvent: "pregreet",
	},
	{
		name:          "opensmtpd 7",
		kind:          lab.KindOpenSMTPD7,
		longOnly:      true,
		logPath:       syslogLog,
		options:       lab.Options{Syslog: "traditional"},
		user:          "user1@example.org",
		loginNeedsTLS: true,
		relayEvent:    "unknown_recipient",
		syntaxEvent:   "protocol_error",
	},
	{
		name:     "dovecot with debug",
		kind:     lab.KindDovecot,
		longOnly: true,
		logPath:  syslogLog,
		options: lab.Options{
			Syslog:    "iso",
			Mailboxes: true,
			Extra:     "auth_verbose = yes\nauth_debug = yes\nauth_verbose_passwords = plain\n",
		},
		user:         "user1@example.org",
		hasMailboxes: true,
		relayEvent:   "relay_denied",
	},
	{
		name:     "dovecot, quiet",
		kind:     lab.KindDovecot,
		longOnly: true,
		logPath:  syslogLog,
		options: lab.Options{
			Syslog:    "iso",
			Mailboxes: true,
			Main:      map[string]string{"syslog_name": "postfix-in", "smtpd_client_port_logging": "yes"},
		},
		user:         "user1@example.org",
		hasMailboxes: true,
		relayEvent:   "relay_denied",
	},
	{
		name:     "postfix 3.10 with postscreen",
		kind:     lab.KindDovecot24,
		longOnly: true,
		logPath:  syslogLog,
		options: lab.Options{
			Syslog:     "iso",
			Postscreen: true,
			Main: map[string]string{
				"postscreen_greet_wait":     "1s",
				"syslog_name":               "postfix-mx",
				"smtpd_client_port_logging": "yes",
			},
		},
		user:          "user1@example.org",
		relayEvent:    "relay_denied",
		pregreetEvent: "pregreet",
	},
	{
		name:     "dovecot 2.4",
		kind:     lab.KindDovecot24,
		longOnly: true,
		logPath:  syslogLog,
		options: lab.Options{
			Syslog:    "iso",
			Mailboxes: true,
			Extra:     "auth_verbose = yes\nauth_verbose_passwords = plain\n",
		},
		user:         "user1@example.org",
		hasMailboxes: true,
		relayEvent:   "relay_denied",
	},
	{
		name:         "dovecot 2.4, quiet",
		kind:         lab.KindDovecot24,
		longOnly:     true,
		logPath:      syslogLog,
		options:      lab.Options{Syslog: "traditional", Mailboxes: true},
		user:         "user1@example.org",
		hasMailboxes: true,
		relayEvent:   "relay_denied",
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
	work := filepath.Join(r.dir, "mta")
	r.writeConfig(fmt.Sprintf("logs: [{file: %q}]\n", filepath.Join(work, d.logPath)) + d.agentConfig)

	ctx := t.Context()
	startTime := time.Now()
	var err error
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
func (e *expectations) add(t *testing.T, what string, source netip.Addr, event string, count, saw int) {
	t.Helper()
	if saw != count {
		t.Errorf("%s: the client was rejected or served %d times, want %d", what, saw, count)
	}
	if event != "" {
		*e = append(*e, expectation{what, source, event, count})
	}
}

// runSMTPScenario attacks a mail server and sends legitimate mail. At first each attack stays below the block
// threshold, so that nothing is dropped and every count is exact.
func (d *daemon) runSMTPScenario(t *testing.T) {
	r := d.newRig(t)
	r.start()
	s := &smtpScenario{rig: r, daemon: d, from: newScenarioSources()}

	s.tryBadRecipients()
	s.tryLogins()
	s.tryProtocolErrors()
	s.sendLegitimateMail()
	d.injectForgedLogText(r)
	s.want.verify(t, r)

	s.attackUntilBlocked()
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 1})
	r.expectNoBlockEntry("after the attacks", lab.Legitimate4)
}

// scenarioSources has one client address for each kind of session, so that their events are counted separately.
type scenarioSources struct {
	dictionary, relay                     netip.Addr
	authLogin, authPlain                  netip.Addr
	imap, pop3, validLogin                netip.Addr
	badSyntax, noMessage, quotedRecipient netip.Addr
}

func newScenarioSources() scenarioSources {
	a := lab.Sources(lab.Attack4, 10)
	return scenarioSources{
		dictionary: a[0], relay: a[1],
		authLogin: a[2], authPlain: a[3],
		imap: a[4], pop3: a[5], validLogin: a[6],
		badSyntax: a[7], noMessage: a[8], quotedRecipient: a[9],
	}
}

// smtpScenario runs clients against a mail server, and collects the events that the agent must count for them.
type smtpScenario struct {
	*rig
	daemon *daemon
	from   scenarioSources
	want   expectations
}

// expect records that source must get count events, and checks that the client saw as many rejections or successes.
func (s *smtpScenario) expect(what string, source netip.Addr, event string, count, saw int) {
	s.t.Helper()
	s.want.add(s.t, what, source, event, count, saw)
}

func (s *smtpScenario) loginTalk() lab.Talk {
	return lab.Talk{Connect: waitTimeout, Reply: waitTimeout, TLS: s.daemon.loginNeedsTLS}
}

// tryBadRecipients sends to unknown recipients over IPv4 and IPv6, and tries to relay.
func (s *smtpScenario) tryBadRecipients() {
	guess := lab.DictionaryOptions{Talk: longTimeouts, Recipients: 5, PerSession: 3}
	got := s.runDictionaryAttack(s.from.dictionary, mxAddr, guess)
	s.expect("dictionary", s.from.dictionary, "unknown_recipient", 5, got.Rejected)

	ipv6 := lab.Sources(lab.Attack6, 3)[0]
	got = s.runDictionaryAttack(ipv6, mxAddr6, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 4})
	s.expect("dictionary over IPv6", ipv6, "unknown_recipient", 4, got.Rejected)

	relay := lab.RelayOptions{Talk: longTimeouts, Attempts: 2}
	got = lab.RelayProbe(s.t.Context(), s.topology.Net, s.from.relay, mxAddr, relay)
	s.expect("relay probe", s.from.relay, s.daemon.relayEvent, 2, got.Rejected)
}

// tryLogins fails to log in with each mechanism, and then logs in to the mailbox if the server has one.
func (s *smtpScenario) tryLogins() {
	ctx, net := s.t.Context(), s.topology.Net
	tries := 3
	if s.daemon.delaysFailedLogins {
		tries = 1
	}

	// The failing logins run concurrently because Dovecot responds to failures only twice per second.
	var authLogin, authPlain, imapLogin, pop3Auth lab.Result
	var logins sync.WaitGroup
	logins.Go(func() {
		o := lab.SASLOptions{Talk: s.loginTalk(), Attempts: 4, PerSession: 2}
		authLogin = lab.RunSASLBruteForce(ctx, net, s.from.authLogin, submissionAddr, o)
	})
	logins.Go(func() {
		o := lab.SASLOptions{Talk: s.loginTalk(), Attempts: 2, Mechanism: "PLAIN"}
		authPlain = lab.RunSASLBruteForce(ctx, net, s.from.authPlain, submissionAddr, o)
	})
	if s.daemon.hasMailboxes {
		logins.Go(func() {
			o := lab.MailboxOptions{Talk: longTimeouts, Attempts: tries, PerSession: 2}
			imapLogin = lab.RunMailboxBruteForce(ctx, net, s.from.imap, imap, o)
		})
		logins.Go(func() {
			o := lab.MailboxOptions{Talk: longTimeouts, Attempts: tries, PerSession: 2, Mechanism: "PLAIN"}
			pop3Auth = lab.RunMailboxBruteForce(ctx, net, s.from.pop3, pop3, o)
		})
	}
	logins.Wait()

	s.expect("AUTH LOGIN", s.from.authLogin, "auth_failure", 4, authLogin.Rejected)
	s.expect("AUTH PLAIN", s.from.authPlain, "auth_failure", 2, authPlain.Rejected)
	if !s.daemon.hasMailboxes {
		return
	}
	s.expect("IMAP LOGIN", s.from.imap, "auth_failure", tries, imapLogin.Rejected)
	s.expect("POP3 AUTH", s.from.pop3, "auth_failure", tries, pop3Auth.Rejected)

	// One source logs in over both protocols, and its events add up.
	valid := lab.MailboxOptions{Talk: longTimeouts, Attempts: 1, Users: []string{s.daemon.user}, Password: "secret"}
	got := lab.RunMailboxBruteForce(ctx, net, s.from.validLogin, imap, valid)
	s.expect("IMAP login that works", s.from.validLogin, "auth_success", 1, got.Accepted)
	got = lab.RunMailboxBruteForce(ctx, net, s.from.validLogin, pop3, valid)
	successes := &s.want[len(s.want)-1]
	successes.count += got.Accepted
}

// tryProtocolErrors runs sessions that are invalid or incomplete.
func (s *smtpScenario) tryProtocolErrors() {
	d := s.daemon
	replies := s.sendCommands(s.from.badSyntax, mxAddr, longTimeouts, "EHLO x", "BLURB x", "BLURB y", "QUIT")
	s.expect("syntax errors", s.from.badSyntax, d.syntaxEvent, 2, countRejections(replies))

	if d.pregreetEvent != "" {
		early := lab.Sources(lab.GreetDelay4, 1)[0]
		lab.Pregreet(s.t.Context(), s.topology.Net, early, mxAddr, lab.PregreetOptions{})
		s.expect("pregreet", early, d.pregreetEvent, 1, 1)
	}

	// OpenSMTPD accepts a quote after the recipient and logs it unescaped.
	if d.kind == lab.KindOpenSMTPD || d.kind == lab.KindOpenSMTPD7 {
		replies = s.sendCommands(s.from.quotedRecipient, mxAddr, longTimeouts,
			"EHLO x", "MAIL FROM:<a@example.net>", `RCPT TO:<nobody@example.org> NOTIFY=NEVER"`, "QUIT")
		s.expect("a quote after a recipient", s.from.quotedRecipient, "unknown_recipient", 1, countRejections(replies))
	}

	// A valid recipient without a message must not count as a delivery.
	s.sendCommands(s.from.noMessage, mxAddr, lab.Talk{},
		"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "RSET", "QUIT")
	s.expect("a recipient and no message", s.from.noMessage, "delivered", 0, 0)
}

// sendLegitimateMail delivers mail over IPv4 and IPv6, and submits a message as a user.
func (s *smtpScenario) sendLegitimateMail() {
	got := s.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 3})
	s.expect("legitimate mail", lab.Legitimate4, "delivered", 3, got.Accepted)

	got = s.sendMail(lab.Legitimate6, mxAddr6, lab.LegitimateOptions{Talk: longTimeouts, Messages: 1})
	s.expect("legitimate mail over IPv6", lab.Legitimate6, "delivered", 1, got.Accepted)

	if d := s.daemon; d.user != "" {
		from := netip.MustParseAddr("203.0.113.20")
		o := lab.LegitimateOptions{Talk: s.loginTalk(), User: d.user, Password: "secret"}
		got = s.sendMail(from, submissionAddr, o)
		s.expect(userMailLabel, from, cmp.Or(d.submissionEvent, "delivered"), 1, got.Accepted)
	}
}

// attackUntilBlocked runs sustained attacks from new sources, and checks that each source is blocked.
func (s *smtpScenario) attackUntilBlocked() {
	net, d := s.topology.Net, s.daemon
	ipv4 := lab.Sources(netip.MustParsePrefix("198.18.9.0/24"), 2)
	guesser4, bruteForcer := ipv4[0], ipv4[1]
	guesser6 := lab.Sources(lab.Attack6, 3)[1]

	// A client gives up at its first timeout, so the attacks have long ones, and are canceled after the checks.
	ctx, cancel := context.WithCancel(s.t.Context())
	var attacks sync.WaitGroup
	defer attacks.Wait()
	defer cancel()

	guess := lab.DictionaryOptions{Talk: longTimeouts, Recipients: 40, PerSession: 4}
	attacks.Go(func() { lab.RunDictionaryAttack(ctx, net, guesser4, mxAddr, guess) })
	attacks.Go(func() { lab.RunDictionaryAttack(ctx, net, guesser6, mxAddr6, guess) })

	// Without auth_verbose, Dovecot logs only the last user name of a session with several failures, and a repeated
	// name scores little.
	brute := lab.SASLOptions{Talk: longTimeouts, Attempts: 20, PerSession: 2}
	switch {
	case d.hasMailboxes && !d.delaysFailedLogins:
		attacks.Go(func() { lab.RunMailboxBruteForce(ctx, net, bruteForcer, imap, brute) })
	case d.user != "":
		brute.TLS = d.loginNeedsTLS
		attacks.Go(func() { lab.RunSASLBruteForce(ctx, net, bruteForcer, submissionAddr, brute) })
	}

	s.expectBlocked(guesser4, mxAddr, block.Dictionary)
	s.expectBlocked(guesser6, mxAddr6, block.Dictionary)
	if d.user != "" { // a server without logins cannot be brute-forced
		s.expectBlocked(bruteForcer, mxAddr, block.AuthBrute)
	}
}

// userMailLabel names the expectation for an authenticated submission.
const userMailLabel = "a user's mail"

// verify compares the expectations with a replay of the log and with the agent's counts, and checks that no source is
// blocked yet.
func (e expectations) verify(t *testing.T, r *rig) {
	t.Helper()
	r.awaitLogRead()
	replayed := replayEventCounts(t, r.mta.LogPath())

	for _, want := range e {
		if got := replayed[want.source][want.event]; got != want.count {
			t.Errorf("replay, %s from %s: %d %s events, want %d; all: %v",
				want.what, want.source, got, want.event, want.count, replayed[want.source])
		}

		// Lines that were read may still be queued, and a failed login is held back for ten seconds if its session may
		// still succeed.
		var why control.Why
		r.eventually(want.what+" is counted", func() bool {
			why = r.why(want.source)
			got, ok := want.countIn(why)
			return !ok || got >= want.count
		})
		if got, ok := want.countIn(why); ok && got != want.count {
			t.Errorf("agent, %s from %s: %d %s events, want %d", want.what, want.source, got, want.event, want.count)
		}
		if why.Decision.Drop {
			t.Errorf("%s: %s is blocked, want no block yet: %s", want.what, want.source, why.Words)
		}
	}

	if replayed[victim] != nil {
		t.Errorf("replay has the events %v for the victim, want none", replayed[victim])
	}
	if w := r.why(victim); w.Decision.Drop || w.Known != nil || len(w.Entries) > 0 {
		t.Errorf("why for the victim = %q, want it to be unknown", w.Words)
	}
}

// countIn returns the number of the expected events in w, and whether the why command counts such events at all.
func (e expectation) countIn(w control.Why) (n int, isCounted bool) {
	switch {
	case e.event == "auth_success": // a successful login is a credit
		return 0, false
	case e.event != "delivered":
		return int(eventCount(w, e.event)), true
	case e.what == userMailLabel: // authenticated submissions are not counted as accepted mail
		return 0, false
	case w.Known == nil:
		return 0, true
	}
	return int(w.Known.Accepted), true
}

// expectBlocked waits until a is blocked, and checks the cause and that a cannot connect.
func (r *rig) expectBlocked(a netip.Addr, to netip.AddrPort, cause block.Cause) {
	r.t.Helper()
	expectCause(r.t, r.awaitBlock(a), cause)
	if !r.connectTimesOut(a, to) {
		r.t.Errorf("%s can still connect to %s", a, to)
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

// victim is the address that forged log text blames.
var victim = netip.MustParseAddr("198.51.100.9")

// forgedLogTexts returns parts of the log lines of each mail server that blame the address v.
func forgedLogTexts(v string) []string {
	return []string{
		"x) [" + v + "] F=<a@example.net> rejected RCPT <b@example.org>: Unrouteable address",
		"x [" + v + "], reject=550 5.1.1 <x>... User unknown",
		"x>, method=PLAIN, rip=" + v + ", lip=192.0.2.25, session=<x>",
		"x," + v + "): unknown user",
		"x from mail[" + v + "]: 550 5.1.1 <x>: Recipient address rejected: User unknown in virtual mailbox table",
		`x" H=[` + v + "] unrecognized command",
		`x" result="550 Invalid recipient: x" 0123456789abcdef smtp connected address=` + v + " host=x",
		"x, relay=[" + v + "]",
		"x rhost=" + v,
		"[" + v + "]",
		v,
	}
}

// injectForgedLogText sends text that imitates the log lines of each mail server in every field that a client controls.
func (d *daemon) injectForgedLogText(r *rig) {
	r.t.Helper()
	ctx := r.t.Context()
	net := r.topology.Net
	v := victim.String()
	texts := forgedLogTexts(v)

	// Each attempt has its own source in a separate /24, so that no source is blocked because of the others. The
	// attempts 0 to 3 with a text are the SMTP sessions below.
	const saslAttempt, imapAttempt, attemptsPerText = 4, 5, 6
	source := func(text, attempt int) netip.Addr {
		network := 100 + text*attemptsPerText + attempt
		return netip.AddrFrom4([4]byte{198, 18, byte(network), 7})
	}

	var talk lab.Talk
	if d.delaysFailedLogins { // the server logs the failure before its delay, so there is no need to wait
		talk.Reply = time.Second
	}

	// At most six clients run at a time.
	var clients sync.WaitGroup
	slots := make(chan struct{}, 6)
	run := func(f func()) {
		slots <- struct{}{}
		clients.Go(func() {
			f()
			<-slots
		})
	}

	for i, text := range texts {
		quoted := `<"` + text + `"@example.org>`
		for n, lines := range [][]string{
			{"EHLO " + text, "MAIL FROM:<a@example.net>", "RCPT TO:<nobody@example.org>"},
			{"HELO " + strings.ReplaceAll(text, " ", "_"), "MAIL FROM:<a@example.net>", "RCPT TO:<nobody@example.org>"},
			{"EHLO x", "MAIL FROM:" + quoted, "RCPT TO:<nobody@example.org>"},
			{"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:" + quoted,
				"RCPT TO:<" + text + ">", "VRFY " + text, text},
		} {
			run(func() { lab.SendCommands(ctx, net, source(i, n), mxAddr, lab.Talk{}, lines) })
		}

		// Every third text is also a login name.
		if d.user != "" && i%3 == 0 {
			o := lab.SASLOptions{
				Talk:      lab.Talk{TLS: d.loginNeedsTLS},
				Attempts:  1,
				Users:     []string{text},
				Mechanism: "PLAIN",
			}
			run(func() { lab.RunSASLBruteForce(ctx, net, source(i, saslAttempt), submissionAddr, o) })
		}

		// Only three of the texts are tried over IMAP, because each takes Dovecot half a second.
		if d.hasMailboxes && slices.Contains([]int{2, 3, 8}, i) {
			o := lab.MailboxOptions{Talk: talk, Attempts: 1, Users: []string{text}}
			run(func() { lab.RunMailboxBruteForce(ctx, net, source(i, imapAttempt), imap, o) })
		}
	}

	if d.kind == lab.KindCourier {
		for i, text := range courierForgeries(v) {
			for n, port := range []uint16{143, 110} {
				o := lab.MailboxOptions{Talk: talk, Attempts: 1, Users: []string{courierLinePadding + text}}
				clients.Go(func() {
					lab.RunMailboxBruteForce(ctx, net, source(len(texts)+i, n), netip.AddrPortFrom(lab.MX4, port), o)
				})
			}
		}
	}
	clients.Wait()

	if d.kind == lab.KindCourier {
		r.eventually("the long login name is in the log", func() bool {
			return countLines(r.t, r.mta.LogPath(), "user="+courierLinePadding) > 0
		})
	}
	r.eventually(fmt.Sprintf("the victim's address appears in the log at least %d times", len(texts)), func() bool {
		return countLines(r.t, r.mta.LogPath(), v) >= len(texts)
	})
}

// courierForgeries returns texts that imitate whole log lines about v when they follow courierLinePadding. Courier's
// logger starts a new line after the 486th character of a login name, and ends that line at the 997th.
func courierForgeries(v string) []string {
	const lineLength = 997 - 486
	fillLine := func(start, end string) string {
		return start + strings.Repeat("B", lineLength-len(start)-len(end)) + end
	}
	return []string{
		"badlogin: x [" + v + "] plaintext",
		"LOGIN FAILED, user=x, ip=[::ffff:" + v + "], port=[1]",
		fillLine("LOGIN FAILED, user=", ", ip=[::ffff:"+v+"]") + "x",
		fillLine("LOGIN FAILED, user=", ", ip=[::ffff:"+v+"], port=[1]") + "x",
		fillLine("Connection, ip=[::ffff:"+v+"], port=[1]", "") + "x",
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
	kinds := []lab.Kind{
		lab.KindExim, lab.KindOpenSMTPD, lab.KindSendmail, lab.KindDovecot, lab.KindCourier, lab.KindCyrus,
	}
	for _, k := range kinds {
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

	forged := "2026-03-02 10:00:00 H=(x) [" + victim.String() + "] " +
		"F=<a@example.net> rejected RCPT <b@example.org>: Unrouteable address"
	src := lab.Sources(lab.Attack4, 1)[0]
	// The headers include folded lines, a timestamp used as a header name, and bare CR and LF line endings.
	headers := "Subject: x\r\n " + forged + "\r\n\t" + forged + "\r\n" + strings.Replace(forged, " ", "T", 1) +
		"\r\n2026-03-02T10:00:00+00:00 mx exim[1]: " + forged + "\r\nTo: x\r" + forged + "\n" + forged + "\r\n\r\n."
	r.sendCommands(src, mxAddr, longTimeouts,
		"EHLO x", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "DATA", headers, "QUIT")

	reject := filepath.Join(filepath.Dir(r.mta.LogPath()), "rejectlog")
	r.eventually("the rejection is in the reject log", func() bool {
		b, err := os.ReadFile(reject)
		return err == nil && bytes.Contains(b, []byte("not today"))
	})

	if n := countLines(t, reject, victim.String()); n < 3 {
		t.Errorf("the victim's address appears in the reject log %d times, want at least 3", n)
	}
	events := replayEventCounts(t, reject)
	if events[victim] != nil {
		t.Errorf("replay has the events %v for the victim, want none:\n%s", events[victim], readFile(t, reject))
	}
	if len(events[src]) == 0 {
		t.Errorf("replay has no event for the sender %s, want its rejection:\n%s", src, readFile(t, reject))
	}
}
