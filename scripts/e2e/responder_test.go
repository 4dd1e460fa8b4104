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
)

// A mailer is a real mail server that sends a message to user1@example.org from an address that is blocked.
type mailer struct {
	name  string
	kind  lab.Kind // "": Postfix
	o     func(from netip.Addr) lab.Options
	files func(from netip.Addr) map[string]string // below its folder
	send  []string
	again []string // tries again what waits
	queue []string // prints what waits; nil: the log says why
	log   string
}

const letter = `printf 'From: a@example.net\nTo: user1@example.org\nSubject: hello\n\nhello\n' | `

var mailers = []mailer{
	{
		name: "postfix",
		o: func(from netip.Addr) lab.Options {
			return lab.Options{Hostname: "mail.example.net", Main: map[string]string{
				"virtual_mailbox_domains": "", "default_transport": "smtp:[" + lab.MX4.String() + "]", "smtp_bind_address": from.String(),
				"disable_dns_lookups": "yes", "smtp_tls_security_level": "may", "myorigin": "example.net", "mydomain": "example.net",
			}}
		},
		send: []string{"sh", "-c", letter + "sendmail -f a@example.net user1@example.org"}, again: []string{"postqueue", "-f"},
		queue: []string{"postqueue", "-p"}, log: "log/mail.log",
	},
	{
		name: "exim", kind: lab.KindExim,
		o: func(netip.Addr) lab.Options { return lab.Options{Hostname: "mail.example.net"} },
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
		send:  []string{"sh", "-c", letter + "exim4 -C /etc/exim4/send.conf -odf -f a@example.net user1@example.org"},
		again: []string{"exim4", "-C", "/etc/exim4/send.conf", "-qff"}, log: eximLog,
	},
	{
		name: "opensmtpd", kind: lab.KindOpenSMTPD,
		o: func(from netip.Addr) lab.Options {
			return lab.Options{Hostname: "mail.example.net", Extra: `action send relay host smtp://` + lab.MX4.String() + ` src ` + from.String() + `
match from any for domain "example.org" action send
`}
		},
		send: []string{"sh", "-c", letter + "sendmail -f a@example.net user1@example.org"}, again: []string{"smtpctl", "schedule", "all"},
		log: syslogLog,
	},
}

// sender is a running mailer.
type sender struct {
	mailer
	r   *rig
	dir string
	run func(args ...string) ([]byte, error)
}

func (m mailer) start(r *rig, from netip.Addr) *sender {
	r.t.Helper()
	s := &sender{mailer: m, r: r, dir: filepath.Join(r.dir, "sender")}
	if m.kind == "" {
		p, err := lab.StartPostfix(r.t.Context(), r.top.Net, postfix, s.dir, m.o(from))
		if err != nil {
			r.t.Fatal(err)
		}
		s.run = p.Run
	} else {
		root, err := lab.Root(r.t.Context(), lab.CacheDir(), m.kind, nil)
		if err != nil {
			r.t.Skip("skipped:", err)
		}
		d, err := lab.StartDaemon(r.t.Context(), r.top.Net, m.kind, root, s.dir, m.o(from))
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

func (s *sender) do(args []string) string {
	s.r.t.Helper()
	out, err := s.run(args...)
	if err != nil {
		s.r.t.Fatal(err)
	}
	return string(out)
}

// says returns what the people of the sending server can read: its log, and its queue.
func (s *sender) says() string {
	b, _ := os.ReadFile(filepath.Join(s.dir, s.log))
	text := string(b)
	if s.queue != nil {
		out, _ := s.run(s.queue...)
		text += string(out)
	}
	return strings.Join(strings.Fields(text), " ") // postqueue breaks lines
}

const answering = "tell_blocked: on\ncontact: https://example.org/mail\nbig_senders: false\ndns: {resolvers: [127.0.0.1]}\n"

// newAnswerRig is a rig whose agent tells blocked senders why.
func newAnswerRig(t *testing.T) *rig {
	t.Helper()
	r := newRig(t, lab.Options{}, answering)
	r.startTelling()
	return r
}

func (r *rig) startTelling() {
	r.t.Helper()
	r.records("example.org. 300 IN MX 10 mx1.example.org.", "mx1.example.org. 300 IN A "+lab.MX4.String(), "mx1.example.org. 300 IN AAAA "+lab.MX6.String())
	r.start()
	r.eventually("blocked senders hear why", func() bool { s := r.status(); return s.Told != nil && s.Told.Why == "" })
}

// TestBlockedSenderHearsWhy: a real mail server whose address is blocked reads why, word for word. Its mail waits, and arrives after the
// unblock.
func TestBlockedSenderHearsWhy(t *testing.T) {
	t.Parallel()
	for i, m := range mailers {
		t.Run(m.name, func(t *testing.T) {
			from := lab.Sources(lab.Attack4, 100)[30+i]
			r := newAnswerRig(t)
			network := netip.PrefixFrom(from, 24).Masked().String()
			r.must("block", network, "--for", "3d") // for good it refuses single addresses only
			s := m.start(r, from)
			defer func() {
				if t.Failed() {
					t.Logf("the sender says: %s", tailOf([]byte(s.says()), 4000))
				}
			}()
			s.do(m.send)
			want := fmt.Sprintf("mx1.example.org refuses mail from %s, the network of %s, since ", network, from)
			r.eventually("the sender reads why", func() bool { return strings.Contains(s.says(), want) })
			if text := s.says(); !strings.Contains(text, "because somebody here blocked it by hand, until ") || !strings.Contains(text, " UTC; questions: https://example.org/mail") {
				t.Errorf("the text is not whole: %s", tailOf([]byte(text), 1500))
			}
			if b, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(b), from.String()) {
				t.Error("the mail server has seen the blocked source")
			}
			r.must("unblock", network)
			var tried time.Time
			r.eventually("the mail arrives", func() bool {
				if time.Since(tried) > 3*time.Second { // OpenSMTPD first tries the connection that it has
					s.do(m.again)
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

// TestSingleAddressIsRefusedForGood: a stranger that a person has blocked gets his mail back, with the reason.
func TestSingleAddressIsRefusedForGood(t *testing.T) {
	r := newRig(t, lab.Options{}, answering+"own_domains: [example.org]\nlogs: none\n")
	r.startTelling()
	for from, to := range map[netip.Addr]netip.AddrPort{lab.Sources(lab.Attack4, 100)[40]: mx, lab.Sources(lab.Attack6, 100)[40]: mx6} {
		r.must("block", from.String())
		replies := lab.Converse(t.Context(), r.top.Net, from, to, lab.Talk{Connect: 10 * time.Second}, []string{"EHLO a", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "QUIT"})
		if !slices.ContainsFunc(replies, func(s string) bool { return strings.HasPrefix(s, "550") && strings.Contains(s, from.String()) }) {
			t.Errorf("%q", replies)
		}
		if !r.timesOut(from, to) {
			t.Errorf("%s hears it twice in an hour", from)
		}
	}
}

// TestAgentDiesInConversation: whoever was in a conversation with the agent, or about to begin one, does not reach the mail server when the
// agent is killed or hangs.
func TestAgentDiesInConversation(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"killed", "hangs"} {
		t.Run(how, func(t *testing.T) {
			r := newAnswerRig(t)
			src := lab.Sources(lab.Attack4, 40)
			r.must("block", "198.18.0.0/16")
			c, err := r.top.Net.Dial(t.Context(), src[0], mx)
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
					lab.Converse(t.Context(), r.top.Net, a, mx, lab.Talk{Connect: 8 * time.Second}, []string{"EHLO during", "QUIT"})
				})
			}
			// Their second SYNs are on the way.
			r.eventually("others are invited", func() bool { return r.status().Told.Invited >= 10 })
			if how == "killed" {
				r.kill()
			} else {
				r.freeze()
			}
			others.Wait()
			if b, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(b), "connect from unknown[198.18.") {
				t.Errorf("a blocked source reached the mail server:\n%s", tailOf(b, 2000))
			}
			if res := lab.Honest(t.Context(), r.top.Net, lab.Honest4, mx, lab.HonestOptions{Messages: 3}); res.Accepted != 3 {
				t.Errorf("honest mail: %+v", res)
			}
			if how == "hangs" {
				r.kill()
			}
		})
	}
}

// TestCrowdWantsToKnow: ten thousand blocked sources connect at once, and stay silent when they are answered. The agent speaks with as many as its
// budget allows and needs little memory for them, and honest mail does not notice.
func TestCrowdWantsToKnow(t *testing.T) {
	runAlone(t)
	const crowd, lasts = 10_000, 15 * time.Second
	r := newAnswerRig(t)
	r.must("block", lab.Attack4.String())
	honest := func() lab.HonestResult {
		return lab.Honest(t.Context(), r.top.Net, lab.Honest4, mx, lab.HonestOptions{Messages: 20, Talk: lab.Talk{Connect: patience, Reply: patience}})
	}
	before, alone := r.residentMB(), honest()
	began := time.Now()
	r.callFrom(lab.Sources(lab.Attack4, crowd))
	var among lab.HonestResult
	most := 0
	for time.Since(began) < lasts {
		res := honest()
		among.Accepted += res.Accepted
		among.Latencies = append(among.Latencies, res.Latencies...)
		most = max(most, r.residentMB())
	}
	took := time.Since(began)
	told := r.status().Told
	if budget := uint64(bpf.AnswersPerSecond * (took.Seconds() + 2)); told.Knocks > budget || told.Begun > told.Invited || told.Begun < 20 {
		t.Errorf("%+v in %s, and the budget is %d", told, took, budget)
	}
	if most > before+50 {
		t.Errorf("the agent needs %d MB, and %d MB before", most, before)
	}
	if among.Accepted < 100 || among.Quantile(0.5) > 10*alone.Quantile(0.5)+100*time.Millisecond {
		t.Errorf("honest mail: %d messages, the median took %s, and %s before", among.Accepted, among.Quantile(0.5), alone.Quantile(0.5))
	}
	if b, _ := os.ReadFile(r.mta.LogPath()); strings.Contains(string(b), "connect from unknown[198.18.") {
		t.Error("a blocked source reached the mail server")
	}
	t.Logf("of %d in %s: %+v; agent %d MB, before %d MB; honest mail %s, before %s",
		crowd, took, *told, most, before, among.Quantile(0.5), alone.Quantile(0.5))
}

// callFrom begins a connection to the mail server from each source, and leaves it alone until the test ends.
func (r *rig) callFrom(sources []netip.Addr) {
	r.t.Helper()
	fds := make([]int, 0, len(sources))
	r.t.Cleanup(func() {
		for _, fd := range fds {
			unix.Close(fd)
		}
	})
	err := r.top.Net.Do(func() error {
		for _, a := range sources {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			fds = append(fds, fd)
			if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: a.As4()}); err != nil {
				return err
			}
			if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: mx.Addr().As4(), Port: int(mx.Port())}); err != unix.EINPROGRESS {
				return err
			}
		}
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// residentMB is how much memory the agent has.
func (r *rig) residentMB() int {
	r.t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", r.agent.Process.Pid))
	var size, resident int
	if _, serr := fmt.Sscan(string(b), &size, &resident); err != nil || serr != nil {
		r.t.Fatal(err, serr)
	}
	return resident * os.Getpagesize() >> 20
}

// TestNobodyHearsWithMTASTS: senders that verify the certificate would take the agent for an attacker, so the block stays silent, and status
// and check say so.
func TestNobodyHearsWithMTASTS(t *testing.T) {
	r := newRig(t, lab.Options{}, answering)
	r.records("example.org. 300 IN MX 10 mx1.example.org.", "mx1.example.org. 300 IN A "+lab.MX4.String(), `_mta-sts.example.org. 300 IN TXT "v=STSv1; id=1"`)
	r.start()
	const want = "hear nothing: example.org has MTA-STS"
	r.eventually("status says why", func() bool { return strings.Contains(r.must("status"), want) })
	check := r.host.Command(filepath.Join(binaries, "mxshield-agent"), "check", "--config", filepath.Join(r.dir, "conf.yaml"))
	check.Env = r.env
	if out, err := check.CombinedOutput(); err != nil || !strings.Contains(string(out), want) {
		t.Errorf("%v\n%s", err, out)
	}
	from := lab.Sources(lab.Attack4, 100)[50]
	r.must("block", from.String())
	if !lab.ConnectTimesOut(t.Context(), r.top.Net, from, mx, 4*time.Second) {
		t.Error("a blocked source connects")
	}
}

// TestScannersAreNoContainer: blocked port scanners begin connections that they do not want. Others hear why they are blocked all the same.
func TestScannersAreNoContainer(t *testing.T) {
	r := newAnswerRig(t)
	r.must("block", "198.18.0.0/16")
	src := lab.Sources(lab.Attack4, 20)
	scan := func() {
		t.Helper()
		if err := r.top.Net.Do(func() error { return sendWholeSYNs(src[:15]) }); err != nil {
			t.Fatal(err)
		}
	}
	scan()
	r.eventually("the scanners are invited", func() bool { return r.status().Told.Invited == 15 })
	scan() // their kernels reset the answers
	r.eventually("the packets pass", func() bool { return r.status().Packets["pass_answered"] >= 25 })
	for _, a := range src[15:17] { // each takes a second, and the agent looks once in it
		replies := lab.Converse(t.Context(), r.top.Net, a, mx, lab.Talk{Connect: 10 * time.Second}, []string{"EHLO a", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "QUIT"})
		if !slices.ContainsFunc(replies, func(s string) bool { return strings.HasPrefix(s, "450") }) {
			t.Errorf("%s hears %q; %+v", a, replies, r.status().Told)
		}
	}
}

// sendWholeSYNs sends a SYN from each source, always the same, with a checksum that the mail host takes.
func sendWholeSYNs(from []netip.Addr) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	for _, a := range from {
		p := make([]byte, 40)
		p[0], p[8], p[9] = 0x45, 64, unix.IPPROTO_TCP // the kernel fills in the length and the checksum of this part
		copy(p[12:], a.AsSlice())
		copy(p[16:], lab.MX4.AsSlice())
		binary.BigEndian.PutUint16(p[20:], 40001)
		binary.BigEndian.PutUint16(p[22:], mx.Port())
		p[32], p[33], p[34] = 5<<4, 0x02, 0xff // SYN, and a window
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

// TestAnswersAfterOff: while the shield is off nobody hears anything from the agent, and after that blocked senders hear why again.
func TestAnswersAfterOff(t *testing.T) {
	r := newAnswerRig(t)
	r.must("block", "198.18.0.0/16")
	hears := func(from netip.Addr) {
		t.Helper()
		replies := lab.Converse(t.Context(), r.top.Net, from, mx, lab.Talk{Connect: 10 * time.Second, Reply: 5 * time.Second}, []string{"EHLO a", "MAIL FROM:<a@example.net>", "RCPT TO:<user1@example.org>", "QUIT"})
		if !slices.ContainsFunc(replies, func(s string) bool { return strings.HasPrefix(s, "450") }) {
			t.Errorf("%s hears %q; %+v", from, replies, r.status().Told)
		}
	}
	src := lab.Sources(lab.Attack4, 2)
	hears(src[0])
	r.must("off")
	r.eventually("nobody hears anything", func() bool { return r.status().Told.Why != "" })
	r.must("on")
	r.eventually("blocked senders hear why", func() bool { return r.status().Told.Why == "" })
	hears(src[1])
}
