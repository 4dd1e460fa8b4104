//go:build linux

package e2e

import (
	"bufio"
	"encoding/binary"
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
}

const pipeTestMessage = `printf 'From: a@example.net\nTo: user1@example.org\nSubject: hello\n\nhello\n' | `

var mailers = []mailer{
	{
		name: "postfix",
		options: func(from netip.Addr) lab.Options {
			return lab.Options{Hostname: "mail.example.net", Main: map[string]string{
				"virtual_mailbox_domains": "", "default_transport": "smtp:[" + lab.MX4.String() + "]", "smtp_bind_address": from.String(),
				"disable_dns_lookups": "yes", "smtp_tls_security_level": "may", "myorigin": "example.net", "mydomain": "example.net",
			}}
		},
		sendCommand: []string{"sh", "-c", pipeTestMessage + "sendmail -f a@example.net user1@example.org"}, retryCommand: []string{"postqueue", "-f"},
		queueCommand: []string{"postqueue", "-p"}, logPath: "log/mail.log",
	},
	{
		name: "exim", kind: lab.KindExim,
		options: func(netip.Addr) lab.Options { return lab.Options{Hostname: "mail.example.net"} },
		files: func(from netip.Addr) map[string]string {
			return map[string]string{"conf/send.conf": `primary_hostname = mail.example.net
log_file_path = /var/log/exim/%slog
never_users = root
begin routers
out:
  driver = manualroute
  route_list = * ` + lab.MX4.String() + `
  transport = smtp
begin transports
smtp:
  driver = smtp
  interface = ` + from.String() + `
begin retry
* * F,2h,15m
`}
		},
		sendCommand:  []string{"sh", "-c", pipeTestMessage + "exim4 -C /etc/exim4/send.conf -odf -f a@example.net user1@example.org"},
		retryCommand: []string{"exim4", "-C", "/etc/exim4/send.conf", "-qff"}, logPath: eximLog,
	},
	{
		name: "opensmtpd", kind: lab.KindOpenSMTPD,
		options: func(from netip.Addr) lab.Options {
			return lab.Options{Hostname: "mail.example.net", Extra: `action send relay host smtp://` + lab.MX4.String() + ` src ` + from.String() + `
match from any for domain "example.org" action send
`}
		},
		sendCommand: []string{"sh", "-c", pipeTestMessage + "sendmail -f a@example.net user1@example.org"}, retryCommand: []string{"smtpctl", "schedule", "all"},
		logPath: syslogLog,
	},
}

// sendingMTA is a running instance of a mailer.
type sendingMTA struct {
	mailer
	r   *rig
	dir string
	run func(args ...string) ([]byte, error)
}

func (m mailer) start(r *rig, from netip.Addr) *sendingMTA {
	r.t.Helper()
	s := &sendingMTA{mailer: m, r: r, dir: filepath.Join(r.dir, "sender")}
	if m.kind == "" {
		p, err := lab.StartPostfix(r.t.Context(), r.topology.Net, requireRootFS(r.t, lab.KindPostfix), s.dir, m.options(from))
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

const responderConfig = "tell_blocked: on\ncontact: https://example.org/mail\nbig_senders: false\ndns: {resolvers: [127.0.0.1]}\n"

// newResponderRig returns a rig with a running agent whose SMTP responder is enabled.
func newResponderRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t, lab.Options{}, responderConfig)
	r.startWithResponder()
	return r
}

func (r *rig) startWithResponder() {
	r.t.Helper()
	r.serveDNSRecords("example.org. 300 IN MX 10 mx1.example.org.", "mx1.example.org. 300 IN A "+lab.MX4.String(), "mx1.example.org. 300 IN AAAA "+lab.MX6.String())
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
			network := netip.PrefixFrom(from, 24).Masked().String()
			r.mustCtl("block", network, "--for", "3d") // the responder defers networks; only single addresses get a 5xx reply
			s := m.start(r, from)
			defer func() {
				if t.Failed() {
					t.Logf("the sender's log and queue: %s", lastBytes([]byte(s.logAndQueue()), 4000))
				}
			}()
			s.mustRun(m.sendCommand)
			want := fmt.Sprintf("mx1.example.org has blocked mail from %s (the network of %s) since ", network, from)
			r.eventually("the sender has recorded the reason", func() bool {
				return strings.Contains(s.logAndQueue(), want)
			})
			if text := s.logAndQueue(); !strings.Contains(text, "because an administrator blocked it manually; the block expires at ") || !strings.Contains(text, " UTC; for help: https://example.org/mail") {
				t.Errorf("the reason is truncated: %s", lastBytes([]byte(text), 1500))
			}
			if b, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(b), from.String()) {
				t.Error("the mail server has seen the blocked source")
			}
			r.mustCtl("unblock", network)
			var tried time.Time
			r.eventually("the mail arrives", func() bool {
				if time.Since(tried) > 3*time.Second { // OpenSMTPD first retries on its existing connection
					s.mustRun(m.retryCommand)
					tried = time.Now()
				}
				b, _ := os.ReadFile(r.mta.LogPath())
				return strings.Contains(string(b), "from=<a@example.net>") && strings.Contains(string(b), "status=sent")
			})
			if s := r.status().Told; s.Heard != 1 {
				t.Errorf("%+v", s)
			}
		})
	}
}

// TestManuallyBlockedAddressGetsPermanentRejection checks that the responder sends a 550 reply with the reason to a
// manually blocked unknown client.
func TestManuallyBlockedAddressGetsPermanentRejection(t *testing.T) {
	r := newRig(t, lab.Options{}, responderConfig+"own_domains: [example.org]\nlogs: none\n")
	r.startWithResponder()
	for from, to := range map[netip.Addr]netip.AddrPort{lab.Sources(lab.Attack4, 100)[40]: mxAddr, lab.Sources(lab.Attack6, 100)[40]: mxAddr6} {
		r.mustCtl("block", from.String())
		replies := lab.SendCommands(t.Context(), r.topology.Net, from, to, lab.Talk{Connect: 10 * time.Second}, []string{"EHLO a", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "QUIT"})
		if !slices.ContainsFunc(replies, func(s string) bool { return strings.HasPrefix(s, "550") && strings.Contains(s, from.String()) }) {
			t.Errorf("%q", replies)
		}
		if !r.connectTimesOut(from, to) {
			t.Errorf("%s reached the responder twice within an hour", from)
		}
	}
}

// TestResponderFailureKeepsBlockedClientsFromMTA kills or freezes the agent while blocked clients are connected or
// connecting to the responder. None of them may reach the MTA.
func TestResponderFailureKeepsBlockedClientsFromMTA(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, how := range []string{"killed", "hangs"} {
		t.Run(how, func(t *testing.T) {
			r := newResponderRig(t)
			src := lab.Sources(lab.Attack4, 40)
			r.mustCtl("block", "198.18.0.0/16")
			c, err := r.topology.Net.Dial(t.Context(), src[0], mxAddr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			in := bufio.NewReader(c)
			if line, err := in.ReadString('\n'); err != nil || !strings.HasPrefix(line, "220 ") {
				t.Fatalf("%q %v", line, err)
			}
			var others sync.WaitGroup
			for _, a := range src[1:] {
				others.Go(func() {
					lab.SendCommands(t.Context(), r.topology.Net, a, mxAddr, lab.Talk{Connect: 8 * time.Second}, []string{"EHLO during", "QUIT"})
				})
			}
			// Wait until the other clients are about to retransmit their SYNs.
			r.eventually("other clients are admitted to the responder", func() bool {
				return r.status().Told.Invited >= 10
			})
			if how == "killed" {
				r.kill()
			} else {
				r.freeze()
			}
			others.Wait()
			if b, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(b), "connect from unknown[198.18.") {
				t.Errorf("a blocked source reached the mail server:\n%s", lastBytes(b, 2000))
			}
			if res := lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 3}); res.Accepted != 3 {
				t.Errorf("legitimate mail: %+v", res)
			}
			if how == "hangs" {
				r.kill()
			}
		})
	}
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
		return lab.SendLegitimateMail(t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Messages: 20, Talk: lab.Talk{Connect: waitTimeout, Reply: waitTimeout}})
	}
	before := r.residentMB()
	alone := sendMail()
	startTime := time.Now()
	r.openConnectionsFrom(lab.Sources(lab.Attack4, clients))
	var among lab.LegitimateResult
	peakMB := 0
	for time.Since(startTime) < duration {
		res := sendMail()
		among.Accepted += res.Accepted
		among.Latencies = append(among.Latencies, res.Latencies...)
		peakMB = max(peakMB, r.residentMB())
	}
	took := time.Since(startTime)
	stats := r.status().Told
	if budget := uint64(bpf.AnswersPerSecond * (took.Seconds() + 2)); stats.Knocks > budget || stats.Begun > stats.Invited || stats.Begun < 20 {
		t.Errorf("%+v in %s, and the budget is %d", stats, took, budget)
	}
	if peakMB > before+50 {
		t.Errorf("the agent needs %d MB, and %d MB before", peakMB, before)
	}
	if among.Accepted < 100 || among.Quantile(0.5) > 10*alone.Quantile(0.5)+100*time.Millisecond {
		t.Errorf("legitimate mail: %d messages, the median took %s, and %s before", among.Accepted, among.Quantile(0.5), alone.Quantile(0.5))
	}
	if b, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(b), "connect from unknown[198.18.") {
		t.Error("a blocked source reached the mail server")
	}
	t.Logf("of %d in %s: %+v; agent %d MB, before %d MB; legitimate mail %s, before %s",
		clients, took, *stats, peakMB, before, among.Quantile(0.5), alone.Quantile(0.5))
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
			if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: mxAddr.Addr().As4(), Port: int(mxAddr.Port())}); err != unix.EINPROGRESS {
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
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", r.agent.Process.Pid))
	var size, resident int
	if _, serr := fmt.Sscan(string(b), &size, &resident); err != nil || serr != nil {
		r.t.Fatal(err, serr)
	}
	return resident * os.Getpagesize() >> 20
}

// TestResponderIsDisabledByMTASTS checks that blocked clients are dropped silently if the domain uses MTA-STS, because
// senders that verify the certificate would treat the responder as an attacker. The status and check commands must
// report this.
func TestResponderIsDisabledByMTASTS(t *testing.T) {
	r := newRig(t, lab.Options{}, responderConfig)
	r.serveDNSRecords("example.org. 300 IN MX 10 mx1.example.org.", "mx1.example.org. 300 IN A "+lab.MX4.String(), `_mta-sts.example.org. 300 IN TXT "v=STSv1; id=1"`)
	r.start()
	const want = "example.org uses MTA-STS, so senders would reject"
	r.eventually("status reports MTA-STS", func() bool { return strings.Contains(r.mustCtl("status"), "off: "+want) })
	check := r.host.Command(filepath.Join(binDir, "mxshield-agent"), "check", "--config", filepath.Join(r.dir, "conf.yaml"))
	check.Env = r.env
	if out, err := check.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
		t.Errorf("%v\n%s", err, out)
	}
	from := lab.Sources(lab.Attack4, 100)[50]
	r.mustCtl("block", from.String())
	if !lab.ConnectTimesOut(t.Context(), r.topology.Net, from, mxAddr, 4*time.Second) {
		t.Error("a blocked source connects")
	}
}

// TestPortScansDoNotDisableResponder has blocked port scanners start handshakes that they never complete. Other blocked
// clients must still reach the responder.
func TestPortScansDoNotDisableResponder(t *testing.T) {
	r := newResponderRig(t)
	r.mustCtl("block", "198.18.0.0/16")
	src := lab.Sources(lab.Attack4, 20)
	scan := func() {
		t.Helper()
		if err := r.topology.Net.Do(func() error { return sendChecksummedSYNs(src[:15]) }); err != nil {
			t.Fatal(err)
		}
	}
	scan()
	r.eventually("the scanners are admitted to the responder", func() bool { return r.status().Told.Invited == 15 })
	scan() // the scanners' kernel resets the connections
	r.eventually("the packets pass", func() bool { return r.status().Packets["pass_answered"] >= 25 })
	for _, a := range src[15:17] { // each connection takes a second, which spans one poll of the agent
		replies := lab.SendCommands(t.Context(), r.topology.Net, a, mxAddr, lab.Talk{Connect: 10 * time.Second}, []string{"EHLO a", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "QUIT"})
		if !slices.ContainsFunc(replies, func(s string) bool { return strings.HasPrefix(s, "450") }) {
			t.Errorf("%s received %q; %+v", a, replies, r.status().Told)
		}
	}
}

// sendChecksummedSYNs sends one SYN with a valid TCP checksum from each source. Repeated calls send identical packets.
func sendChecksummedSYNs(from []netip.Addr) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for _, a := range from {
		p := make([]byte, 40)
		p[0], p[8], p[9] = 0x45, 64, unix.IPPROTO_TCP // the kernel fills in the length and checksum of the IP header
		copy(p[12:], a.AsSlice())
		copy(p[16:], lab.MX4.AsSlice())
		binary.BigEndian.PutUint16(p[20:], 40001)
		binary.BigEndian.PutUint16(p[22:], mxAddr.Port())
		p[32], p[33], p[34] = 5<<4, 0x02, 0xff // data offset, SYN flag and window size
		sum := uint32(unix.IPPROTO_TCP + 20)
		for i := 12; i < len(p); i += 2 {
			sum += uint32(binary.BigEndian.Uint16(p[i:]))
		}
		binary.BigEndian.PutUint16(p[36:], ^uint16(sum>>16+sum&0xffff))
		if err := unix.Sendto(fd, p, 0, &unix.SockaddrInet4{Addr: lab.MX4.As4()}); err != nil {
			return err
		}
	}
	return nil
}

// TestResponderResumesAfterOffAndOn checks that the off command disables the responder and the on command enables it
// again.
func TestResponderResumesAfterOffAndOn(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newResponderRig(t)
	r.mustCtl("block", "198.18.0.0/16")
	expectDeferral := func(from netip.Addr) {
		t.Helper()
		replies := lab.SendCommands(t.Context(), r.topology.Net, from, mxAddr, lab.Talk{Connect: 10 * time.Second, Reply: 5 * time.Second}, []string{"EHLO a", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "QUIT"})
		if !slices.ContainsFunc(replies, func(s string) bool { return strings.HasPrefix(s, "450") }) {
			t.Errorf("%s received %q; %+v", from, replies, r.status().Told)
		}
	}
	src := lab.Sources(lab.Attack4, 2)
	expectDeferral(src[0])
	r.mustCtl("off")
	r.eventually("the responder is inactive", func() bool { return r.status().Told.Why != "" })
	r.mustCtl("on")
	r.eventually("the responder is active", func() bool { return r.status().Told.Why == "" })
	expectDeferral(src[1])
}
