package datapath_test

import (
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

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/bpf"
)

// Clients use the mail server while the log gets no new line. The connections are real, but the clock is simulated.
func TestWarnsWhenLogStops(t *testing.T) {
	const postfixLine = "postfix/smtpd[7]: connect from unknown[198.18.0.1]"
	const dovecotLine = "dovecot: imap-login: Login: user=<u>, method=PLAIN, rip=198.18.0.1, lip=192.0.2.25, mpid=7"
	for _, c := range []struct {
		name      string
		port      int
		replies   int    // number of replies in each session
		keepOpen  bool   // the sessions stay open, and each has its own address
		firstLine string // logged before the sessions
		eachLine  string // logged after each session
		noLogs    bool
		want      bool
	}{
		{name: "short sessions", port: 25, replies: 7, want: true},
		{name: "open sessions", port: 25, replies: 2, keepOpen: true, want: true},
		{name: "only Dovecot logs", port: 25, replies: 7, eachLine: dovecotLine, want: true},
		{name: "the IMAP log has stopped", port: 143, replies: 7, firstLine: dovecotLine, want: true},
		{name: "the IMAP log is not read", port: 143, replies: 7, firstLine: postfixLine},
		{name: "the log works", port: 25, replies: 7, eachLine: postfixLine},
		{name: "health checks", port: 25, replies: 3, firstLine: postfixLine},
		{name: "another service", port: 80, replies: 7},
		{name: "logs are disabled", port: 25, replies: 7, noLogs: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			agenttest.NewNetns(t)
			l, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", c.port))
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			d := agenttest.New(t, agenttest.Config(func(cfg *config.Config) { cfg.Logs.None = c.noLogs }))
			defer d.SelfCheck.Close()
			logLine := func(line string) {
				line = time.Now().Format(time.RFC3339) + " mx1 " + line
				d.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: [][]byte{[]byte(line)}, ReadTime: time.Now()})
			}
			now := time.Now()
			warns := func() bool {
				now = now.Add(5 * time.Second) // the interval that the daemon uses
				d.SelfCheck.UpdateWarnings(now)
				return d.Warnings.All()["blind silent"] != ""
			}
			session := func(i int) bool {
				if !c.keepOpen {
					i = 0
				}
				runSession(t, l, net.IPv4(127, 0, 1, byte(i)), c.replies, c.keepOpen)
				logLine(c.eachLine)
				return warns()
			}
			logLine(c.firstLine)
			if !c.want {
				for i := range 40 {
					if session(i) {
						t.Fatalf("the agent warns after %d sessions, want no warning", i+1)
					}
				}
				return
			}
			i := 0
			agenttest.Eventually(t, "the agent warns", func() bool {
				i++
				return session(i)
			})
			logLine(postfixLine)
			if warns() {
				t.Error("the agent still warns after an event, want no warning")
			}
		})
	}
}

func TestWarnsWhenMailboxLoginsAreNotLogged(t *testing.T) {
	const postfixLine = "postfix/smtpd[7]: connect from unknown[198.18.0.1]"
	const dovecotLine = "dovecot: imap-login: Login: user=<u>, method=PLAIN, rip=198.18.0.1, lip=192.0.2.25, mpid=7"
	for _, c := range []struct {
		name        string
		replies     int // number of replies in each session; 0 for no sessions
		firstLine   string
		unprotected bool
		want        bool
	}{
		{name: "the IMAP log is not read", replies: 7, want: true},
		{name: "the IMAP log is read", replies: 7, firstLine: dovecotLine},
		{name: "the port is not protected", replies: 7, unprotected: true},
		{name: "health checks", replies: 3},
		{name: "no clients"},
	} {
		t.Run(c.name, func(t *testing.T) {
			agent := newStallFixture(t, "tap", bpf.Auto).d
			defer agent.SelfCheck.Close()
			l, err := net.Listen("tcp4", ":143")
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			if !c.unprotected {
				agent.Ports.DetectMailboxPorts()
			}

			now := time.Now()
			warnsAfter := func(line string) bool {
				if c.replies > 0 {
					runSession(t, l, net.IPv4(127, 0, 1, 1), c.replies, false)
				}
				line = time.Now().Format(time.RFC3339) + " mx1 " + line
				agent.Pipeline.Process(&stream.Batch{Input: "file:/log", Lines: [][]byte{[]byte(line)}, ReadTime: time.Now()})
				now = now.Add(5 * time.Second)
				agent.SelfCheck.UpdateWarnings(now)
				return agent.Warnings.All()["blind logins"] != ""
			}

			warnsAfter(c.firstLine)
			if c.want {
				agenttest.Eventually(t, "the agent warns", func() bool { return warnsAfter(postfixLine) })
				warnsAfter(dovecotLine)
			}
			for range 40 {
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
	for _, c := range []struct {
		name   string
		kind   string // interface type
		attach bpf.Mode
		native []bool // whether native XDP is in use after each stall
		note   string
	}{
		{"tcx", "veth", bpf.Auto, []bool{false, false}, "segmentation offload"},
		{"native", "tap", bpf.Auto, []bool{true, false}, "the driver did not pass received packets to the filter (set `attach: "},
		{"native required by the config", "tap", bpf.Native, []bool{true, true}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newStallFixture(t, c.kind, c.attach)
			other := s.attachment("eth1")
			s.runMinute()
			for i, text := range []string{"the filter is being reattached", "tcx or clsact is being tried (with `attach: auto`)"} {
				simulateLostProgram(t, s.pin)
				s.runMinute()
				if s.d.Warnings.All()["blind still"] != "" {
					t.Errorf("after a minute: %q", s.d.Warnings.All())
				}
				s.runMinute()
				if !strings.Contains(s.d.Warnings.All()["blind still"], text) {
					t.Errorf("warnings: %q, want %q", s.d.Warnings.All(), text)
				}
				before := s.processedPackets()
				s.runMinute()
				if s.d.Warnings.All()["blind still"] != "" || s.processedPackets() < before+packetsPerMinute {
					t.Errorf("%s: the program still sees no packets: %q", text, s.d.Warnings.All())
				}
				on := s.attachment("eth0")
				if (on.Mode == bpf.Native) != c.native[i] {
					t.Errorf("after stall %d: %+v; want native: %v", i+1, on, c.native[i])
				}
				if i == 1 && (!strings.Contains(on.Note, c.note) || (on.Note == "") != (c.note == "")) {
					t.Errorf("the note is %q, want %q", on.Note, c.note)
				}
			}
			if on := s.attachment("eth1"); on != other {
				t.Errorf("the program was detached from a working interface: %+v, before: %+v", on, other)
			}

			// If an operator switches the shield off just before the reattach, it must stay off.
			if err := s.d.Shield.Detach(); err != nil {
				t.Fatal(err)
			}
			s.d.Attachment.SwitchOff("root", "")
			s.d.Attachment.Reattach([]string{"eth0"})
			if on := s.attachment("eth0"); on.Mode != "" {
				t.Errorf("the program is attached although filtering is off: %+v", on)
			}
		})
	}
}

// A driver may put the headers where the program cannot read them. Truncated packets look the same to the program.
func TestLeavesNativeXDPWhenProgramCannotReadHeaders(t *testing.T) {
	s := newStallFixture(t, "tap", bpf.Auto)
	send := s.busy
	s.busy = func(frame []byte) error { return send(append(frame[:12:12], 0x08, 0x00, 0x45)) }
	s.runMinute()
	s.runMinute()
	if got := s.d.Warnings.All()["blind still"]; !strings.Contains(got, "cannot read their headers") {
		t.Errorf("the warning is %q", got)
	}
	s.runMinute()
	if on := s.attachment("eth0"); on.Mode == bpf.Native {
		t.Errorf("still in native mode: %+v", on)
	}
}

// packetsPerMinute is the number of packets that the test sends to the busy interface in each simulated minute.
const packetsPerMinute = 200

// stallFixture is an agent with a busy interface, eth0, and a quiet one, eth1. The test sends packets to both.
type stallFixture struct {
	t           *testing.T
	d           *agenttest.Agent
	pin         string // bpffs path of the pinned link of eth0
	busy, quiet func(frame []byte) error
}

func newStallFixture(t *testing.T, kind string, attach bpf.Mode) *stallFixture {
	t.Helper()
	agenttest.NewNetns(t)
	dir := agenttest.MountBPFFS(t)
	// Disable IPv6 so that the kernel sends no packets of its own. The file is missing if the kernel has no IPv6.
	if err := os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0); err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	s := &stallFixture{t: t, pin: dir + "/pins/link-eth0"}
	if kind == "tap" { // attach mode auto uses native XDP on a tap device
		s.busy, s.quiet = newTapDevice(t, "eth0"), newTapDevice(t, "eth1")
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
	s.d = agenttest.New(t, func(o *wiring.Options) {
		o.Shield = shield
		o.Config.Attach = string(attach)
	})
	return s
}

// runMinute sends one minute's worth of packets and then runs the agent's self-check.
func (s *stallFixture) runMinute() {
	s.t.Helper()
	frame := make([]byte, 60)
	frame[12], frame[13] = 0x88, 0xb5 // IEEE 802 experimental EtherType
	for range packetsPerMinute {
		if err := s.busy(frame); err != nil {
			s.t.Fatal(err)
		}
	}
	if err := s.quiet(frame); err != nil {
		s.t.Fatal(err)
	}
	s.d.SelfCheck.CompareCounters()
	s.d.SelfCheck.UpdateWarnings(time.Now())
}

func (s *stallFixture) processedPackets() uint64 {
	s.t.Helper()
	c, err := s.d.Shield.Counters()
	if err != nil {
		s.t.Fatal(err)
	}
	return c.Packets()
}

// attachment returns how the program is attached to the named interface.
func (s *stallFixture) attachment(name string) bpf.Attachment {
	s.t.Helper()
	all, err := s.d.Shield.Attachments()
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
	if err := netlink.LinkAdd(dev); err != nil {
		t.Skip("skipped: cannot make a tap device:", err)
	}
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
		t.Skip("skipped: not attached by a link:", err)
	}
	defer l.Close()
	info, err := l.Info()
	if err != nil {
		t.Fatal(err)
	}
	spec, pass := &ebpf.ProgramSpec{Name: "mxshield_tc", Type: ebpf.SchedCLS, License: "GPL"}, int64(-1) // TCX_NEXT
	if info.XDP() != nil {
		spec.Name, spec.Type, spec.AttachType, pass = "mxshield_xdp", ebpf.XDP, ebpf.AttachXDP, 2 // XDP_PASS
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
