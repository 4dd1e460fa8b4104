package integration_test

import (
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/bpf/testdata/nictest"
	"github.com/mxshield/mxshield/scripts/testenv"
)

func init() { nictest.TreatTapAsNIC() }

const (
	postfixLine = "postfix/smtpd[7]: connect from unknown[198.18.0.1]"
	dovecotLine = "dovecot: imap-login: Login: user=<u>, method=PLAIN, rip=198.18.0.1, lip=192.0.2.25, mpid=7"
)

// These are the numbers of replies in two kinds of session.
const (
	healthCheckReplies = 3 // the greeting, EHLO and QUIT
	fullSessionReplies = 7
)

// quietSessions is the number of sessions after which a test accepts that no warning comes. At five seconds each, they
// last more than three times the minute that a warning takes.
const quietSessions = 40

// logLine passes a line with the current time to the agent.
func logLine(agent *agenttest.Agent, line string) {
	line = time.Now().Format(time.RFC3339) + " mx1 " + line
	agent.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: [][]byte{[]byte(line)}, ReadTime: time.Now()})
}

// Clients use the mail server while the log gets no new line. The connections are real, but the clock is simulated.
func TestWarnsWhenLogStops(t *testing.T) {
	for _, tt := range []struct {
		name      string
		port      int
		replies   int    // number of replies in each session
		keepOpen  bool   // the sessions stay open, and each has its own address
		firstLine string // logged before the sessions
		eachLine  string // logged after each session
		noLogs    bool
		want      bool
	}{
		{name: "short sessions", port: 25, replies: fullSessionReplies, want: true},
		{name: "open sessions", port: 25, replies: 2, keepOpen: true, want: true},
		{name: "only Dovecot logs", port: 25, replies: fullSessionReplies, eachLine: dovecotLine, want: true},
		{name: "the IMAP log has stopped", port: 143, replies: fullSessionReplies, firstLine: dovecotLine, want: true},
		{name: "the IMAP log is not read", port: 143, replies: fullSessionReplies, firstLine: postfixLine},
		{name: "the log works", port: 25, replies: fullSessionReplies, eachLine: postfixLine},
		{name: "health checks", port: 25, replies: healthCheckReplies, firstLine: postfixLine},
		{name: "another service", port: 80, replies: fullSessionReplies},
		{name: "logs are disabled", port: 25, replies: fullSessionReplies, noLogs: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			agenttest.NewNetns(t)
			listener, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", tt.port))
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()

			agent := agenttest.New(t, agenttest.Config(func(cfg *config.Config) { cfg.Logs.None = tt.noLogs }))
			defer agent.SelfCheck.Close()

			now := time.Now()
			warns := func() bool {
				now = now.Add(5 * time.Second) // the interval that the daemon uses
				agent.SelfCheck.UpdateWarnings(now)
				return agent.Warnings.All()["blind silent"] != ""
			}
			warnsAfterSession := func(i int) bool {
				client := net.IPv4(127, 0, 1, 0)
				if tt.keepOpen {
					client = net.IPv4(127, 0, 1, byte(i))
				}
				runSession(t, listener, client, tt.replies, tt.keepOpen)
				logLine(agent, tt.eachLine)
				return warns()
			}

			logLine(agent, tt.firstLine)
			if !tt.want {
				for i := range quietSessions {
					if warnsAfterSession(i) {
						t.Fatalf("the agent warns after %d sessions, want no warning", i+1)
					}
				}
				return
			}

			i := 0
			agenttest.Eventually(t, "the agent warns", func() bool {
				i++
				return warnsAfterSession(i)
			})

			logLine(agent, postfixLine)
			if warns() {
				t.Error("the agent still warns after an event, want no warning")
			}
		})
	}
}

// Users fetch mail on a protected IMAP port, but the log has only Postfix's lines. The agent must warn until the first
// line of Dovecot arrives.
func TestWarnsWhenMailboxLoginsAreNotLogged(t *testing.T) {
	for _, tt := range []struct {
		name        string
		replies     int // number of replies in each session; 0 for no sessions
		firstLine   string
		unprotected bool
		want        bool
	}{
		{name: "the IMAP log is not read", replies: fullSessionReplies, want: true},
		{name: "the IMAP log is read", replies: fullSessionReplies, firstLine: dovecotLine},
		{name: "the port is not protected", replies: fullSessionReplies, unprotected: true},
		{name: "health checks", replies: healthCheckReplies},
		{name: "no clients"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			agent := newStallFixture(t, "tap", bpf.Auto).agent
			defer agent.SelfCheck.Close()
			listener, err := net.Listen("tcp4", ":143")
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close()
			if !tt.unprotected {
				agent.Ports.DetectMailboxPorts()
			}

			now := time.Now()
			warnsAfter := func(line string) bool {
				if tt.replies > 0 {
					runSession(t, listener, net.IPv4(127, 0, 1, 1), tt.replies, false)
				}
				logLine(agent, line)
				now = now.Add(5 * time.Second)
				agent.SelfCheck.UpdateWarnings(now)
				return agent.Warnings.All()["blind logins"] != ""
			}

			warnsAfter(tt.firstLine)
			if tt.want {
				agenttest.Eventually(t, "the agent warns", func() bool { return warnsAfter(postfixLine) })
				warnsAfter(dovecotLine) // ends the warning
			}
			for range quietSessions {
				if warnsAfter(postfixLine) {
					t.Fatal("the agent warns about the logins, want no warning")
				}
			}
		})
	}
}

// runSession connects to l and exchanges commands and replies.
func runSession(t *testing.T, l net.Listener, from net.IP, replies int, keepOpen bool) {
	t.Helper()
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: from}, Timeout: 10 * time.Second}
	client, err := dialer.Dial("tcp4", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })

	transfer := func(from, to net.Conn, text string) {
		_, err := io.WriteString(from, text)
		if err == nil {
			_, err = io.ReadFull(to, make([]byte, len(text)))
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	transfer(server, client, "220 mx1\r\n")
	for range replies - 1 {
		transfer(client, server, "NOOP\r\n")
		transfer(server, client, "250 OK\r\n")
	}
	if !keepOpen {
		client.Close()
		server.Close()
	}
}

// Packets arrive, but the kernel does not pass them to the BPF program. The agent must detect this from the counters
// and recover, both the first time and when it recurs.
func TestReattachesWhenProgramSeesNoPackets(t *testing.T) {
	const stalledNote = "the driver did not pass received packets to the filter (set `attach: "
	remedies := []string{"the filter is being reattached", "tcx or clsact is being tried (with `attach: auto`)"}

	for _, tt := range []struct {
		name   string
		kind   string // interface type
		attach bpf.Mode
		native []bool // whether native XDP is in use after each stall
		note   string
	}{
		{"tcx", "veth", bpf.Auto, []bool{false, false}, "segmentation offload"},
		{"native", "tap", bpf.Auto, []bool{true, false}, stalledNote},
		{"native required by the config", "tap", bpf.Native, []bool{true, true}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStallFixture(t, tt.kind, tt.attach)
			other := s.attachment("eth1")

			s.runMinute()
			for i, remedy := range remedies {
				s.checkRecovery(remedy)

				on := s.attachment("eth0")
				if (on.Mode == bpf.Native) != tt.native[i] {
					t.Errorf("after stall %d, the attachment is %+v; want native: %v", i+1, on, tt.native[i])
				}
			}

			note := s.attachment("eth0").Note
			if tt.note == "" && note != "" {
				t.Errorf("the note is %q, want none", note)
			}
			if !strings.Contains(note, tt.note) {
				t.Errorf("the note is %q, want %q in it", note, tt.note)
			}

			if on := s.attachment("eth1"); on != other {
				t.Errorf("the attachment of the working interface is %+v, want it unchanged: %+v", on, other)
			}

			// If an operator switches the shield off just before the reattach, it must stay off.
			if err := s.agent.Shield.Detach(); err != nil {
				t.Fatal(err)
			}
			s.agent.Attachment.SwitchOff("root", "")
			s.agent.Attachment.Reattach([]string{"eth0"})
			if on := s.attachment("eth0"); on.Mode != "" {
				t.Errorf("while filtering is off, the attachment is %+v, want none", on)
			}
		})
	}
}

// checkRecovery makes eth0 lose its program, and checks that the agent announces and applies the remedy.
func (s *stallFixture) checkRecovery(remedy string) {
	s.t.Helper()
	if s.attachment("eth0").Mode != bpf.Native { // without tcx, a tc program has no link
		loopback := link.QueryOptions{Target: 1, Attach: ebpf.AttachTCXIngress}
		_, err := link.QueryPrograms(loopback)
		testenv.Require(s.t, testenv.KernelFeature("tcx", err, unix.EINVAL, ebpf.ErrNotSupported))
	}

	simulateLostProgram(s.t, s.pin)
	s.runMinute()
	if got := s.stallWarning(); got != "" {
		s.t.Errorf("after a minute, the warning is %q, want none", got)
	}

	s.runMinute()
	if got := s.stallWarning(); !strings.Contains(got, remedy) {
		s.t.Errorf("after two minutes, the warning is %q, want %q in it", got, remedy)
	}

	before := s.processedPackets()
	s.runMinute()
	if got := s.stallWarning(); got != "" {
		s.t.Errorf("after %q, the warning is %q, want none", remedy, got)
	}
	if got := s.processedPackets(); got < before+packetsPerMinute {
		s.t.Errorf("after %q, the program has seen %d packets, want at least %d", remedy, got, before+packetsPerMinute)
	}
}

func (s *stallFixture) stallWarning() string { return s.agent.Warnings.All()["blind still"] }

// A driver may put the headers where the program cannot read them. Truncated packets look the same to the program.
func TestLeavesNativeXDPWhenProgramCannotReadHeaders(t *testing.T) {
	s := newStallFixture(t, "tap", bpf.Auto)
	send := s.busy
	s.busy = func(frame []byte) error {
		macs := frame[:12:12]
		return send(append(macs, 0x08, 0x00, 0x45)) // the EtherType of IPv4, and only one byte of the IP header
	}

	s.runMinute()
	s.runMinute()
	if got, want := s.stallWarning(), "cannot read their headers"; !strings.Contains(got, want) {
		t.Errorf("the warning is %q, want %q in it", got, want)
	}

	s.runMinute()
	if on := s.attachment("eth0"); on.Mode == bpf.Native {
		t.Errorf("the attachment is %+v, want another mode than native", on)
	}
}

// packetsPerMinute is the number of packets that the test sends to the busy interface in each simulated minute.
const packetsPerMinute = 200

// stallFixture is an agent with a busy interface, eth0, and a quiet one, eth1. The test sends packets to both.
type stallFixture struct {
	t           *testing.T
	agent       *agenttest.Agent
	pin         string // bpffs path of the pinned link of eth0
	busy, quiet func(frame []byte) error
}

func newStallFixture(t *testing.T, kind string, attach bpf.Mode) *stallFixture {
	t.Helper()
	agenttest.NewNetns(t)
	dir := agenttest.MountBPFFS(t)
	// Disable IPv6 so that the kernel sends no packets of its own. The file is missing if the kernel has no IPv6.
	err := os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0)
	if err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}

	s := &stallFixture{t: t, pin: dir + "/pins/link-eth0"}
	if kind == "tap" { // stands for a NIC on which attach mode auto uses native XDP
		s.busy = newTapDevice(t, "eth0")
		s.quiet = newTapDevice(t, "eth1")
	} else {
		// Send nothing to eth1, because its packets would mask the stall of eth0.
		s.busy = agenttest.Veth(t, "eth0")
		s.quiet = func([]byte) error { return nil }
		newTapDevice(t, "eth1")
	}
	agenttest.LinkUp(t, "eth0")
	agenttest.LinkUp(t, "eth1")

	log := slog.New(slog.DiscardHandler)
	shield, err := bpf.Open(bpf.Options{
		Pins:       dir + "/pins",
		Interfaces: []string{"eth0", "eth1"},
		Attach:     attach,
		MaxExact:   1024,
		MaxCIDRs:   1024,
		Log:        log,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(shield.Close)
	if err := shield.Attach(); err != nil {
		t.Fatal(err)
	}

	s.agent = agenttest.New(t, func(o *wiring.Options) {
		o.Shield = shield
		o.Config.Attach = string(attach)
	})
	return s
}

// runMinute sends one minute's worth of packets and then runs the agent's self-check.
func (s *stallFixture) runMinute() {
	s.t.Helper()
	frame := make([]byte, 60)
	binary.BigEndian.PutUint16(frame[12:], 0x88b5) // IEEE 802 experimental EtherType

	for range packetsPerMinute {
		if err := s.busy(frame); err != nil {
			s.t.Fatal(err)
		}
	}
	if err := s.quiet(frame); err != nil {
		s.t.Fatal(err)
	}

	s.agent.SelfCheck.CompareCounters()
	s.agent.SelfCheck.UpdateWarnings(time.Now())
}

func (s *stallFixture) processedPackets() uint64 {
	s.t.Helper()
	c, err := s.agent.Shield.Counters()
	if err != nil {
		s.t.Fatal(err)
	}
	return c.Packets()
}

// attachment returns how the program is attached to the named interface.
func (s *stallFixture) attachment(name string) bpf.Attachment {
	s.t.Helper()
	all, err := s.agent.Shield.Attachments()
	if err != nil {
		s.t.Fatal(err)
	}
	for _, a := range all {
		if a.Interface == name {
			return a
		}
	}
	return bpf.Attachment{}
}

func newTapDevice(t *testing.T, name string) (send func([]byte) error) {
	t.Helper()
	dev := &netlink.Tuntap{
		LinkAttrs:  netlink.LinkAttrs{Name: name},
		Mode:       netlink.TUNTAP_MODE_TAP,
		Flags:      netlink.TUNTAP_NO_PI,
		NonPersist: true,
		Queues:     1,
	}
	err := netlink.LinkAdd(dev)
	testenv.Require(t, testenv.KernelFeature("tun and tap devices", err, os.ErrNotExist, os.ErrPermission, unix.ENODEV))
	t.Cleanup(func() { dev.Fds[0].Close() })
	return func(frame []byte) error {
		_, err := dev.Fds[0].Write(frame)
		return err
	}
}

// simulateLostProgram replaces the attached program with one of the same name that passes all packets. This simulates a
// driver that has lost the program while the kernel still reports it as attached.
func simulateLostProgram(t *testing.T, pin string) {
	t.Helper()
	l, err := link.LoadPinnedLink(pin, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	info, err := l.Info()
	if err != nil {
		t.Fatal(err)
	}

	spec := &ebpf.ProgramSpec{Name: "mxshield_tc", Type: ebpf.SchedCLS, License: "GPL"}
	pass := int64(-1) // TCX_NEXT
	if info.XDP() != nil {
		spec = &ebpf.ProgramSpec{Name: "mxshield_xdp", Type: ebpf.XDP, AttachType: ebpf.AttachXDP, License: "GPL"}
		pass = 2 // XDP_PASS
	}
	spec.Instructions = asm.Instructions{asm.LoadImm(asm.R0, pass, asm.DWord), asm.Return()}

	prog, err := ebpf.NewProgram(spec)
	if err != nil {
		t.Fatal(err)
	}
	defer prog.Close()
	if err := l.Update(prog); err != nil {
		t.Fatal(err)
	}
}
