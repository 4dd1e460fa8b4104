package datapath_test

import (
	"fmt"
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
	"github.com/mxshield/mxshield/bpf"
)

// TestWarnsWhenLogStops: clients talk to the mail server for minutes, and the log has no new line. The connections are real and the
// clock is not. One line ends the warning. If the config says that no log is read, there is no warning.
func TestWarnsWhenLogStops(t *testing.T) {
	agenttest.NewNetns(t)
	l, err := net.Listen("tcp4", "127.0.0.1:25")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var all []net.Conn
	come := func(text string) {
		t.Helper()
		for i := range 3 {
			d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(i))}, Timeout: 10 * time.Second}
			c, err := d.Dial("tcp4", l.Addr().String())
			if err == nil {
				_, err = fmt.Fprint(c, text)
			}
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, c)
		}
	}
	defer func() {
		for _, c := range all {
			c.Close()
		}
	}()

	now := time.Now()
	const inspectEvery = 5 * time.Second // as in the daemon
	d := agenttest.New(t)
	minutes := func(n int, want bool) {
		t.Helper()
		for range n * int(time.Minute/inspectEvery) {
			now = now.Add(inspectEvery)
			d.SelfCheck.Tell(now)
		}
		if got := strings.Contains(d.Warnings.All()["blind silent"], "`logs`"); got != want {
			t.Errorf("warned: %v, want %v: %q", got, want, d.Warnings.All())
		}
	}
	come("EHLO x\r\n")
	minutes(20, false) // these clients came before the first look, so the log may have had lines about them
	come("")
	minutes(20, false) // these clients are silent
	come("EHLO x\r\n")
	minutes(4, false)
	minutes(2, true)
	d.SMTPD("connect from unknown[198.18.0.1]")
	minutes(1, false)
	d = agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Logs, c.NoLogs = nil, true }))
	minutes(1, false)
	come("EHLO x\r\n")
	minutes(20, false)
}

// TestReattachesWhenProgramSeesNoPackets: packets arrive, but the kernel does not pass them to the program. The counts alone show this. The cure works
// the first time, and also when it happens again.
func TestReattachesWhenProgramSeesNoPackets(t *testing.T) {
	for _, c := range []struct {
		name   string
		kind   string // of interface
		attach bpf.Mode
		native []bool // after each standstill: whether native XDP is used
		note   string
	}{
		{"tcx", "veth", bpf.Auto, []bool{false, false}, ""},
		{"native", "tap", bpf.Auto, []bool{true, false}, "given up: packets came, and the driver did not show them to the program (`attach: "},
		{"native as the config wants it", "tap", bpf.Native, []bool{true, true}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newStandstill(t, c.kind, c.attach)
			other := s.on("eth1")
			s.minute()
			for i, text := range []string{"it is attached anew", "With `attach: auto` tcx or clsact is tried now"} {
				blindfold(t, s.pin)
				if s.minute(); s.d.Warnings.All()["blind still"] != "" {
					t.Errorf("after a minute: %q", s.d.Warnings.All())
				}
				if s.minute(); !strings.Contains(s.d.Warnings.All()["blind still"], text) {
					t.Errorf("warnings: %q, want %q", s.d.Warnings.All(), text)
				}
				before := s.seen()
				if s.minute(); s.d.Warnings.All()["blind still"] != "" || s.seen() < before+packets {
					t.Errorf("%s: it still sees nothing: %q", text, s.d.Warnings.All())
				}
				on := s.on("eth0")
				if (on.Mode == bpf.Native) != c.native[i] {
					t.Errorf("after standstill %d: %+v; want native: %v", i+1, on, c.native[i])
				}
				if i == 1 && (!strings.Contains(on.Note, c.note) || (on.Note == "") != (c.note == "")) {
					t.Errorf("the note is %q, want %q", on.Note, c.note)
				}
			}
			if on := s.on("eth1"); on != other {
				t.Errorf("the program was taken off an interface on which it ran: %+v, before: %+v", on, other)
			}

			// If somebody switches the shield off at the moment when it would be attached again, it stays off.
			if err := s.d.Shield.Detach(); err != nil {
				t.Fatal(err)
			}
			s.d.Attachment.SwitchOff("root", "")
			s.d.Attachment.AttachAnew([]string{"eth0"})
			if on := s.on("eth0"); on.Mode != "" {
				t.Errorf("it is off, and attached: %+v", on)
			}
		})
	}
}

// packets is how many packets the interface gets in a minute.
const packets = 200

// standstill is an agent with a busy interface, eth0, and a quiet one, eth1. The test sends packets to both.
type standstill struct {
	t           *testing.T
	d           *agenttest.Agent
	pin         string // of eth0's link
	busy, quiet func(frame []byte) error
}

func newStandstill(t *testing.T, kind string, attach bpf.Mode) *standstill {
	t.Helper()
	agenttest.NewNetns(t)
	dir := agenttest.MountBPFFS(t)
	// Without IPv6 the kernel sends no packets of its own. If the file does not exist, there is no IPv6.
	if err := os.WriteFile("/proc/sys/net/ipv6/conf/default/disable_ipv6", []byte("1"), 0); err != nil && !os.IsNotExist(err) {
		t.Fatal(err)
	}
	s := &standstill{t: t, pin: dir + "/pins/link-eth0"}
	if kind == "tap" { // auto uses native XDP on a tap
		s.busy, s.quiet = tap(t, "eth0"), tap(t, "eth1")
	} else {
		s.busy, s.quiet = agenttest.Veth(t, "eth0"), func([]byte) error { return nil } // packets to eth1 would hide the standstill of eth0
		tap(t, "eth1")
	}
	agenttest.LinkUp(t, "eth0")
	agenttest.LinkUp(t, "eth1")
	log := slog.New(slog.DiscardHandler)
	shield, err := bpf.Open(bpf.Options{Pins: dir + "/pins", Interfaces: []string{"eth0", "eth1"}, Attach: attach, MaxExact: 1024, MaxCIDRs: 1024, Log: log})
	if err != nil {
		t.Skip("skipped:", err)
	}
	t.Cleanup(shield.Close)
	if err := shield.Attach(); err != nil {
		t.Fatal(err)
	}
	s.d = agenttest.New(t, func(o *wiring.Options) { o.Shield, o.Config.Attach = shield, string(attach) })
	return s
}

// minute sends packets, and then does what the agent does once a minute.
func (s *standstill) minute() {
	s.t.Helper()
	frame := make([]byte, 60)
	frame[12], frame[13] = 0x88, 0xb5 // for experiments (IEEE 802)
	for range packets {
		if err := s.busy(frame); err != nil {
			s.t.Fatal(err)
		}
	}
	if err := s.quiet(frame); err != nil {
		s.t.Fatal(err)
	}
	s.d.SelfCheck.Compare()
	s.d.SelfCheck.Tell(time.Now())
}

func (s *standstill) seen() uint64 {
	s.t.Helper()
	c, err := s.d.Shield.Counters()
	if err != nil {
		s.t.Fatal(err)
	}
	return c.Packets()
}

// on returns how an interface is shielded.
func (s *standstill) on(name string) bpf.Attachment {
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

func tap(t *testing.T, name string) (send func([]byte) error) {
	t.Helper()
	dev := &netlink.Tuntap{LinkAttrs: netlink.LinkAttrs{Name: name}, Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI, NonPersist: true, Queues: 1}
	if err := netlink.LinkAdd(dev); err != nil {
		t.Skip("skipped: cannot make a tap device:", err)
	}
	t.Cleanup(func() { dev.Fds[0].Close() })
	return func(frame []byte) error {
		_, err := dev.Fds[0].Write(frame)
		return err
	}
}

// blindfold replaces our program by one that lets all packets pass. It has the name by which the shield recognizes its program.
// This is what happens when a driver forgets a program and the kernel still reports it.
func blindfold(t *testing.T, pin string) {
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
