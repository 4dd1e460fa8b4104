//go:build linux

package e2e

import (
	"bufio"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// With tell_blocked, the agent's SMTP responder answers a blocked client in place of the MTA, and tells it why it is
// blocked. In its status, Knocks counts the blocked clients that the filter has reported, Invited those that were
// admitted to the responder, Begun their sessions, and Heard those that have received the reason.

// mailer describes a real MTA that sends a message to user1@example.org from a blocked address.
type mailer struct {
	name         string
	kind         lab.Kind // empty for Postfix
	options      func(from netip.Addr) lab.Options
	files        func(from netip.Addr) map[string]string // extra files, relative to the MTA's directory
	sendCommand  []string
	retryCommand []string // retries the queued messages
	queueCommand []string // prints the queue; nil if the log shows the reason for a deferral
	logPath      string
	mailboxPath  string // an mbox file with the sender's delay warnings; empty if the server writes none
}

// pipeTestMessage begins a shell pipeline that passes a short message to the command that follows it.
const pipeTestMessage = `printf 'From: a@example.net\nTo: user1@example.org\nSubject: hello\n\nhello\n' | `

var mailers = []mailer{
	{
		name: "postfix",
		options: func(from netip.Addr) lab.Options {
			return lab.Options{Hostname: "mail.example.net", Main: map[string]string{
				"virtual_mailbox_domains": "example.net",
				"virtual_mailbox_maps":    "static:sender",
				"delay_warning_time":      "1s",
				"default_transport":       "smtp:[" + lab.MX4.String() + "]",
				"smtp_bind_address":       from.String(),
				"disable_dns_lookups":     "yes",
				"smtp_tls_security_level": "may",
				"myorigin":                "example.net",
				"mydomain":                "example.net",
			}}
		},
		sendCommand:  []string{"sh", "-c", pipeTestMessage + "sendmail -f a@example.net user1@example.org"},
		retryCommand: []string{"postqueue", "-f"},
		queueCommand: []string{"postqueue", "-p"},
		logPath:      "log/mail.log",
		mailboxPath:  "mail/sender",
	},
	{
		name:    "exim",
		kind:    lab.KindExim,
		options: func(netip.Addr) lab.Options { return lab.Options{Hostname: "mail.example.net"} },
		files: func(from netip.Addr) map[string]string {
			return map[string]string{"conf/send.conf": `primary_hostname = mail.example.net
log_file_path = /var/log/exim/%slog
never_users = root
delay_warning = 1s
begin routers
local:
  driver = accept
  domains = example.net
  transport = mailbox
out:
  driver = manualroute
  route_list = * ` + lab.MX4.String() + `
  transport = smtp
begin transports
mailbox:
  driver = appendfile
  file = /var/log/exim/sender
  user = Debian-exim
smtp:
  driver = smtp
  interface = ` + from.String() + `
begin retry
* * F,2h,15m
`}
		},
		sendCommand: []string{
			"sh", "-c", pipeTestMessage + "exim4 -C /etc/exim4/send.conf -odf -f a@example.net user1@example.org",
		},
		retryCommand: []string{"exim4", "-C", "/etc/exim4/send.conf", "-qff"},
		logPath:      eximLog,
		mailboxPath:  "log/exim/sender",
	},
	{
		name: "opensmtpd",
		kind: lab.KindOpenSMTPD,
		options: func(from netip.Addr) lab.Options {
			relay := fmt.Sprintf("action send relay host smtp://%s src %s\n", lab.MX4, from)
			return lab.Options{
				Hostname: "mail.example.net",
				Extra:    relay + `match from any for domain "example.org" action send` + "\n",
			}
		},
		sendCommand:  []string{"sh", "-c", pipeTestMessage + "sendmail -f a@example.net user1@example.org"},
		retryCommand: []string{"smtpctl", "schedule", "all"},
		logPath:      syslogLog,
	},
}

// postfixMailer returns the mailer for tests that need only one sending MTA.
func postfixMailer() mailer { return mailers[0] }

// sendingMTA is a running instance of a mailer.
type sendingMTA struct {
	mailer
	r   *rig
	dir string
	run func(args ...string) ([]byte, error)
}

// start runs the mailer on the client network. It sends from the given address.
func (m mailer) start(r *rig, from netip.Addr) *sendingMTA {
	r.t.Helper()
	s := &sendingMTA{mailer: m, r: r, dir: filepath.Join(r.dir, "sender")}

	if m.kind == "" {
		root := requireRootFS(r.t, lab.KindPostfix)
		p, err := lab.StartPostfix(r.t.Context(), r.topology.Net, root, s.dir, m.options(from))
		if err != nil {
			r.t.Fatal(err)
		}
		s.run = p.Run
	} else {
		root := requireRootFS(r.t, m.kind)
		d, err := lab.StartDaemon(r.t.Context(), r.topology.Net, m.kind, root, s.dir, m.options(from))
		if err != nil {
			r.t.Fatal(err)
		}
		s.run = d.Run
	}

	if m.files != nil {
		for name, text := range m.files(from) {
			if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o644); err != nil {
				r.t.Fatal(err)
			}
		}
	}
	return s
}

func (s *sendingMTA) mustRun(args []string) string {
	s.r.t.Helper()
	out, err := s.run(args...)
	if err != nil {
		s.r.t.Fatal(err)
	}
	return string(out)
}

// logAndQueue returns what the sending MTA's operator can see: its log and its queue listing.
func (s *sendingMTA) logAndQueue() string {
	b, _ := os.ReadFile(filepath.Join(s.dir, s.logPath))
	text := string(b)
	if s.queueCommand != nil {
		out, _ := s.run(s.queueCommand...)
		text += string(out)
	}
	return strings.Join(strings.Fields(text), " ") // undo the line wrapping of postqueue
}

// retryUntil makes the MTA retry its queue until arrived returns true. It waits for interval after each attempt, of
// which the last one was at lastTry.
func (s *sendingMTA) retryUntil(interval time.Duration, lastTry time.Time, arrived func() bool) {
	s.r.t.Helper()
	s.r.eventually("the mail arrives", func() bool {
		if time.Since(lastTry) > interval {
			s.mustRun(s.retryCommand)
			lastTry = time.Now()
		}
		return arrived()
	})
}

// hasDeliveredTestMessage reports whether the mail host has delivered the message of a mailer.
func (r *rig) hasDeliveredTestMessage() bool {
	log, _ := os.ReadFile(r.mta.LogPath())
	return containsAll(string(log), "from=<a@example.net>", "status=sent")
}

const responderConfig = `tell_blocked: on
contact: https://example.org/mail
big_senders: false
dns: {resolvers: [127.0.0.1]}
`

// tryRecipient offers a message for a valid recipient, and returns the replies.
func (r *rig) tryRecipient(from netip.Addr, talk lab.Talk) []string {
	return r.sendCommands(from, r.smtpAddr(from), talk,
		"EHLO a", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "QUIT")
}

// expectDeferral checks that the responder defers a message from a blocked client.
func (r *rig) expectDeferral(from netip.Addr, talk lab.Talk) {
	r.t.Helper()
	replies := r.tryRecipient(from, talk)
	if !slices.ContainsFunc(replies, func(reply string) bool { return strings.HasPrefix(reply, "450") }) {
		r.t.Errorf("%s received %q, want a 450 reply; the responder's status is %+v", from, replies, r.status().Told)
	}
}

// expectNoAttackerInLog checks that no client in lab.Attack4 has reached the mail server.
func (r *rig) expectNoAttackerInLog() {
	r.t.Helper()
	if log, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(log), "connect from unknown[198.18.") {
		r.t.Errorf("a blocked source reached the mail server:\n%s", lastBytes(log, 2000))
	}
}

// newResponderRig returns a rig with a running agent whose SMTP responder is enabled.
func newResponderRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t, lab.Options{}, responderConfig)
	r.startWithResponder()
	return r
}

// serveMXRecords serves the DNS records that make the first mail host the MX of example.org.
func (r *rig) serveMXRecords() {
	r.t.Helper()
	r.serveDNSRecords(
		"example.org. 300 IN MX 10 mx1.example.org.",
		"mx1.example.org. 300 IN A "+lab.MX4.String(),
		"mx1.example.org. 300 IN AAAA "+lab.MX6.String(),
	)
}

// startWithResponder serves the DNS records that the responder checks, starts the agent and waits for the responder.
func (r *rig) startWithResponder() {
	r.t.Helper()
	r.serveMXRecords()
	r.start()
	r.eventually("the responder is active", func() bool {
		s := r.status()
		return s.Told != nil && s.Told.Why == ""
	})
}

// TestBlockedMTAReceivesBlockReason checks that a real MTA with a blocked address records the responder's complete
// explanation. Its message must stay queued and arrive after the unblock.
func TestBlockedMTAReceivesBlockReason(t *testing.T) {
	t.Parallel()
	for i, m := range mailers {
		t.Run(m.name, func(t *testing.T) {
			from := lab.Sources(lab.Attack4, 100)[30+i]
			r := newResponderRig(t)
			// The responder defers networks; only single addresses get a 5xx reply.
			network := netip.PrefixFrom(from, 24).Masked().String()
			r.mustCtl("block", network, "--for", "3d")
			sender := m.start(r, from)
			defer func() {
				if t.Failed() {
					t.Logf("the sender's log and queue: %s", lastBytes([]byte(sender.logAndQueue()), 4000))
				}
			}()

			// The responder defers the message.
			sender.mustRun(m.sendCommand)
			want := fmt.Sprintf("mx1.example.org has blocked mail from %s (the network of %s) since ", network, from)
			r.eventually("the sender has recorded the reason", func() bool {
				return strings.Contains(sender.logAndQueue(), want)
			})
			expectContains(t, "the sender's log and queue", sender.logAndQueue(),
				"because an administrator or a tool blocked it; the block expires at ",
				" UTC; for help: https://example.org/mail")
			if b, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(b), from.String()) {
				t.Error("the mail server has seen the blocked source")
			}

			// The message arrives after an unblock. OpenSMTPD first retries on its existing connection.
			r.mustCtl("unblock", network)
			sender.retryUntil(3*time.Second, time.Time{}, r.hasDeliveredTestMessage)
			r.eventually("the responder has counted the session", func() bool { return r.status().Told.Heard > 0 })
			if stats := r.status().Told; stats.Heard != 1 {
				t.Errorf("the responder's status is %+v, want one sender to have heard the reason", stats)
			}
		})
	}
}

// TestManuallyBlockedAddressGetsPermanentRejection checks that the responder sends a 550 reply with the reason to a
// manually blocked unknown client.
func TestManuallyBlockedAddressGetsPermanentRejection(t *testing.T) {
	r := newRig(t, lab.Options{}, responderConfig+"own_domains: [example.org]\nlogs: none\n")
	r.startWithResponder()

	for _, from := range []netip.Addr{lab.Sources(lab.Attack4, 100)[40], lab.Sources(lab.Attack6, 100)[40]} {
		r.mustCtl("block", from.String())
		replies := r.tryRecipient(from, lab.Talk{Connect: 10 * time.Second})

		isRejection := func(reply string) bool {
			return strings.HasPrefix(reply, "550") && strings.Contains(reply, from.String())
		}
		if !slices.ContainsFunc(replies, isRejection) {
			t.Errorf("%s received %q, want a 550 reply that names it", from, replies)
		}
		if !r.connectTimesOut(from, r.smtpAddr(from)) {
			t.Errorf("%s reached the responder twice within an hour", from)
		}
	}
}

// TestResponderFailureKeepsBlockedClientsFromMTA kills or freezes the agent while blocked clients are connected or
// connecting to the responder. None of them may reach the MTA.
func TestResponderFailureKeepsBlockedClientsFromMTA(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	t.Run("killed", func(t *testing.T) {
		r := newResponderRig(t)
		r.testResponderFailure(r.kill)
	})
	t.Run("hangs", func(t *testing.T) {
		r := newResponderRig(t)
		r.testResponderFailure(r.freeze)
		r.kill()
	})
}

// testResponderFailure calls disableAgent while blocked clients use the responder, and checks that only a legitimate
// client reaches the MTA.
func (r *rig) testResponderFailure(disableAgent func()) {
	t := r.t
	src := lab.Sources(lab.Attack4, 40)
	inSession, connecting := src[0], src[1:]
	r.mustCtl("block", "198.18.0.0/16")

	// One client is in a session with the responder.
	conn, err := r.topology.Net.Dial(t.Context(), inSession, mxAddr)
	mustSucceed(t, err)
	t.Cleanup(func() { conn.Close() })
	greeting, err := bufio.NewReader(conn).ReadString('\n')
	if err != nil || !strings.HasPrefix(greeting, "220 ") {
		t.Fatalf("the responder's greeting is %q with the error %v, want 220", greeting, err)
	}

	// The agent fails when the other clients are about to retransmit their SYNs.
	var others sync.WaitGroup
	for _, a := range connecting {
		others.Go(func() {
			r.sendCommands(a, mxAddr, lab.Talk{Connect: 8 * time.Second}, "EHLO during", "QUIT")
		})
	}
	r.eventually("other clients are admitted to the responder", func() bool { return r.status().Told.Invited >= 10 })
	disableAgent()
	others.Wait()

	r.expectNoAttackerInLog()
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 3})
}

// TestResponderStaysWithinBudgetUnderLoad has 10,000 blocked sources connect at once and then stay idle. The responder
// must serve no more of them than its budget allows, use little memory, and not slow down legitimate mail.
func TestResponderStaysWithinBudgetUnderLoad(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	const clients, duration = 10_000, 15 * time.Second
	r := newResponderRig(t)
	r.mustCtl("block", lab.Attack4.String())
	sendMail := func() lab.LegitimateResult {
		return r.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 20, Talk: longTimeouts})
	}

	// Measure memory and the latency of legitimate mail, first without the load and then with it.
	beforeMB := r.residentMB()
	unloaded := sendMail()

	startTime := time.Now()
	r.openConnectionsFrom(lab.Sources(lab.Attack4, clients))
	var loaded lab.LegitimateResult
	peakMB := 0
	for time.Since(startTime) < duration {
		res := sendMail()
		loaded.Accepted += res.Accepted
		loaded.Latencies = append(loaded.Latencies, res.Latencies...)
		peakMB = max(peakMB, r.residentMB())
	}
	took := time.Since(startTime)

	// The filter reports a fixed number of clients per second. Allow for two more seconds.
	stats := r.status().Told
	budget := uint64(bpf.AnswersPerSecond * (took.Seconds() + 2))
	if stats.Knocks > budget {
		t.Errorf("the filter reported %d clients in %s, want at most %d", stats.Knocks, took, budget)
	}
	if stats.Begun < 20 || stats.Begun > stats.Invited {
		t.Errorf("the responder began %d sessions, want 20 to %d", stats.Begun, stats.Invited)
	}
	if peakMB > beforeMB+50 {
		t.Errorf("the agent's memory grew from %d to %d MB, want at most 50 MB more", beforeMB, peakMB)
	}

	if loaded.Accepted < 100 {
		t.Errorf("%d legitimate messages were accepted under load, want at least 100", loaded.Accepted)
	}
	loadedMedian, unloadedMedian := loaded.Quantile(0.5), unloaded.Quantile(0.5)
	if limit := 10*unloadedMedian + 100*time.Millisecond; loadedMedian > limit {
		t.Errorf("the median legitimate message took %s under load, want at most %s", loadedMedian, limit)
	}
	r.expectNoAttackerInLog()
	t.Logf("of %d in %s: %+v; agent %d MB, before %d MB; legitimate mail %s, before %s",
		clients, took, *stats, peakMB, beforeMB, loadedMedian, unloadedMedian)
}

// openConnectionsFrom starts a connection to the MX port from each source and leaves it idle until the test ends.
func (r *rig) openConnectionsFrom(sources []netip.Addr) {
	r.t.Helper()
	fds := make([]int, 0, len(sources))
	r.t.Cleanup(func() {
		for _, fd := range fds {
			unix.Close(fd)
		}
	})

	err := r.topology.Net.Do(func() error {
		for _, a := range sources {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			fds = append(fds, fd)
			if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: a.As4()}); err != nil {
				return err
			}
			to := &unix.SockaddrInet4{Addr: mxAddr.Addr().As4(), Port: int(mxAddr.Port())}
			if err := unix.Connect(fd, to); err != unix.EINPROGRESS {
				return err
			}
		}
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// residentMB returns the agent's resident memory in megabytes.
func (r *rig) residentMB() int {
	r.t.Helper()
	statm := readFile(r.t, fmt.Sprintf("/proc/%d/statm", r.agent.Process.Pid))
	var totalPages, residentPages int
	_, err := fmt.Sscan(statm, &totalPages, &residentPages)
	mustSucceed(r.t, err)
	return residentPages * os.Getpagesize() / (1 << 20)
}

// TestResponderIsDisabledByMTASTS checks that blocked clients are dropped silently if the domain uses MTA-STS, because
// senders that verify the certificate would treat the responder as an attacker. The status and check commands must
// report this.
func TestResponderIsDisabledByMTASTS(t *testing.T) {
	r := newRig(t, lab.Options{}, responderConfig)
	r.serveDNSRecords(
		"example.org. 300 IN MX 10 mx1.example.org.",
		"mx1.example.org. 300 IN A "+lab.MX4.String(),
		`_mta-sts.example.org. 300 IN TXT "v=STSv1; id=1"`,
	)
	r.start()

	const want = "example.org uses MTA-STS, so senders would reject"
	r.eventually("status reports MTA-STS", func() bool { return strings.Contains(r.mustCtl("status"), "off: "+want) })

	out, code := r.runAgentCheck()
	if code != 0 {
		t.Errorf("check exited with code %d, want 0", code)
	}
	expectContains(t, "check", out, want)

	from := lab.Sources(lab.Attack4, 100)[50]
	r.mustCtl("block", from.String())
	if !lab.ConnectTimesOut(t.Context(), r.topology.Net, from, mxAddr, 4*time.Second) {
		t.Error("a blocked source connects, want it to be dropped")
	}
}

// TestPortScansDoNotDisableResponder has blocked port scanners start handshakes that they never complete. Other blocked
// clients must still reach the responder.
func TestPortScansDoNotDisableResponder(t *testing.T) {
	r := newResponderRig(t)
	r.mustCtl("block", "198.18.0.0/16")
	const scannerCount = 15
	src := lab.Sources(lab.Attack4, scannerCount+2)
	scanners, senders := src[:scannerCount], src[scannerCount:]
	scan := func() {
		t.Helper()
		const port, seq = 40001, 0
		syn := func(i int) []byte { return withChecksum(newSYN(scanners[i], port, seq)) }
		mustSucceed(t, sendRawPackets(r.topology.Net, len(scanners), syn))
	}

	// The first SYN of each scanner gets it admitted. The second reaches the responder, and the scanner's kernel resets
	// the connection. That makes up to two passing packets for each scanner.
	scan()
	r.eventually("the scanners are admitted to the responder", func() bool {
		return r.status().Told.Invited == scannerCount
	})
	scan()
	r.eventually("most of the packets pass", func() bool { return r.status().Packets["pass_answered"] >= 25 })

	for _, a := range senders { // each connection takes a second, which spans one poll of the agent
		r.expectDeferral(a, lab.Talk{Connect: 10 * time.Second})
	}
}

// TestResponderResumesAfterOffAndOn checks that the off command disables the responder and the on command enables it
// again.
func TestResponderResumesAfterOffAndOn(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newResponderRig(t)
	r.mustCtl("block", "198.18.0.0/16")
	talk := lab.Talk{Connect: 10 * time.Second, Reply: 5 * time.Second}
	src := lab.Sources(lab.Attack4, 2)
	r.expectDeferral(src[0], talk)

	r.mustCtl("off")
	r.eventually("the responder is inactive", func() bool { return r.status().Told.Why != "" })
	r.mustCtl("on")
	r.eventually("the responder is active", func() bool { return r.status().Told.Why == "" })
	r.expectDeferral(src[1], talk)
}
