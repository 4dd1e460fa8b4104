//go:build linux

package e2e

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// idleSession is an open SMTP session on which the client sends no commands.
type idleSession struct {
	net.Conn
	in *bufio.Reader
}

// openIdleSessions opens n SMTP sessions and reads the greeting of each.
func (r *rig) openIdleSessions(n int, from netip.Addr, to netip.AddrPort) []idleSession {
	r.t.Helper()
	var list []idleSession
	for range n {
		c, err := r.topology.Net.Dial(r.t.Context(), from, to)
		if err != nil {
			r.t.Fatal(err)
		}
		r.t.Cleanup(func() { c.Close() })
		list = append(list, idleSession{c, bufio.NewReader(c)})
	}
	for _, s := range list {
		_ = s.SetDeadline(time.Now().Add(waitTimeout))
		if line, err := s.in.ReadString('\n'); err != nil || !strings.HasPrefix(line, "220") {
			r.t.Fatalf("no greeting: %q, %v", line, err)
		}
	}
	return list
}

func (s idleSession) isAlive() bool {
	_ = s.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := s.Write([]byte("NOOP\r\n")); err != nil {
		return false
	}
	line, err := s.in.ReadString('\n')
	return err == nil && strings.HasPrefix(line, "250")
}

// wasReset reports whether the mail host has reset the connection.
func (s idleSession) wasReset() bool {
	_ = s.SetDeadline(time.Now().Add(waitTimeout))
	_, err := s.in.ReadByte()
	return errors.Is(err, syscall.ECONNRESET)
}

// countConnections returns the number of TCP sockets on the mail host whose remote address is in the prefix.
func (r *rig) countConnections(from netip.Prefix) (n int) {
	r.t.Helper()
	err := r.host.Do(func() error {
		for _, f := range []uint8{syscall.AF_INET, syscall.AF_INET6} {
			list, err := netlink.SocketDiagTCP(f)
			if err != nil {
				return err
			}
			for _, s := range list {
				if a, ok := netip.AddrFromSlice(s.ID.Destination); ok && from.Contains(a.Unmap()) {
					n++
				}
			}
		}
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
	return n
}

func countSessions(list []idleSession, f func(idleSession) bool) (n int) {
	for _, s := range list {
		if f(s) {
			n++
		}
	}
	return n
}

// TestNewBlockResetsOpenSessions checks that a manual or automatic block resets the open sessions of the source. All
// other sessions stay open, including those of the same source on ports outside the block's scope.
func TestNewBlockResetsOpenSessions(t *testing.T) {
	r := newRig(t, lab.Options{ProcessLimit: 200}, "")
	r.start()
	src := lab.Sources(lab.Attack4, 2)
	src6 := lab.Sources(lab.Attack6, 2)

	attacker := r.openIdleSessions(50, src[0], mxAddr)
	other := append(r.openIdleSessions(2, src[1], mxAddr), r.openIdleSessions(2, lab.Legitimate4, mxAddr)...)
	other = append(other, r.openIdleSessions(2, src6[0], mxAddr6)...)
	if n := r.countConnections(netip.PrefixFrom(src[0], 32)); n != 50 {
		t.Fatalf("the mail host has %d sessions of the attacker", n)
	}
	lost := countLines(t, r.mta.LogPath(), "lost connection after CONNECT from unknown["+src[0].String()+"]")
	r.mustCtl("block", src[0].String(), "--for", "1h")
	startTime := time.Now()
	if n := countSessions(attacker, idleSession.wasReset); n != 50 {
		t.Errorf("%d of 50 sessions ended", n)
	}
	r.eventually("the mail host has no session of the attacker", func() bool {
		return r.countConnections(netip.PrefixFrom(src[0], 32)) == 0
	})
	t.Logf("50 sessions were gone %s after the block was acknowledged", time.Since(startTime))
	r.eventually("smtpd has noticed", func() bool {
		return countLines(t, r.mta.LogPath(), "lost connection after CONNECT from unknown["+src[0].String()+"]") >= lost+50
	})
	if n := countSessions(other, idleSession.isAlive); n != len(other) {
		t.Errorf("%d of %d other sessions are alive", n, len(other))
	}

	// An automatic IPv6 block covers the whole /64 on the MX port, but leaves the submission session open.
	six := r.openIdleSessions(3, src6[1], mxAddr6)
	submission := r.openIdleSessions(1, src6[1], netip.AddrPortFrom(lab.MX6, 587))
	lab.RunDictionaryAttack(t.Context(), r.topology.Net, src6[1], mxAddr6, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
	r.awaitBlock(src6[1])
	if n := countSessions(six, idleSession.wasReset); n != 3 {
		t.Errorf("%d of 3 sessions ended", n)
	}
	if !submission[0].isAlive() {
		t.Error("the submission session ended too, which an mx block does not close")
	}

	// Block a prefix that contains an allowlisted address.
	in := netip.MustParseAddr("198.18.5.7")
	out := netip.MustParseAddr("198.18.5.8")
	r.mustCtl("allow", "add", out.String())
	inside := r.openIdleSessions(2, in, mxAddr)
	hole := r.openIdleSessions(2, out, mxAddr)
	r.mustCtl("block", "198.18.5.0/24", "--for", "1h")
	if n := countSessions(inside, idleSession.wasReset); n != 2 {
		t.Errorf("%d of 2 sessions inside the CIDR ended", n)
	}
	if n := countSessions(hole, idleSession.isAlive); n != 2 {
		t.Errorf("%d of 2 sessions of the allowlisted address are alive", n)
	}
	if s := r.status(); s.Ended < 50+3+2 {
		t.Errorf("status counts %d ended sessions", s.Ended)
	}

	// No session is reset while the filter is off. Switching it on resets the sessions covered by blocks made
	// meanwhile.
	where := []string{"--pins", r.pinDir, "--state-dir", r.dir}
	late := lab.Sources(netip.MustParsePrefix("198.18.9.0/24"), 1)[0]
	sessions := r.openIdleSessions(2, late, mxAddr)
	r.mustCtl(append([]string{"off"}, where...)...)
	r.mustCtl("block", late.String(), "--for", "1h")
	time.Sleep(1200 * time.Millisecond) // longer than the interval between two socket scans
	if n := countSessions(sessions, idleSession.isAlive); n != 2 {
		t.Errorf("%d of 2 sessions are alive while the filter is off", n)
	}
	r.mustCtl(append([]string{"on"}, where...)...)
	if n := countSessions(sessions, idleSession.wasReset); n != 2 {
		t.Errorf("on: %d of 2 sessions ended", n)
	}
}

func TestDryRunKeepsSessionsOpen(t *testing.T) {
	r := newRig(t, lab.Options{}, "dry_run: true\n")
	r.start()
	a := lab.Sources(lab.Attack4, 1)[0]
	sessions := r.openIdleSessions(3, a, mxAddr)
	r.mustCtl("block", a.String())
	time.Sleep(1200 * time.Millisecond)
	if n := countSessions(sessions, idleSession.isAlive); n != 3 {
		t.Errorf("%d of 3 sessions live", n)
	}
}

// TestAgentFollowsInterfaceChanges checks that a running agent protects a new interface, keeps protecting a renamed
// one, and forgets a removed one without a warning.
func TestAgentFollowsInterfaceChanges(t *testing.T) {
	r := newRigWithoutMTA(t, "interfaces: [eth0, \"ext*\"]\nexempt: [192.0.2.26, \"2001:db8:25::26\"]\n")
	r.start()
	host := r.host
	link := func(f func() error) {
		t.Helper()
		if err := host.Do(f); err != nil {
			t.Fatal(err)
		}
	}
	protected := func() (names []string) {
		for _, i := range r.status().Interfaces {
			names = append(names, i.Name)
		}
		slices.Sort(names)
		return names
	}
	awaitInterfaces := func(what, want string) {
		t.Helper()
		startTime := time.Now()
		r.eventually(what, func() bool { return fmt.Sprint(protected()) == want })
		t.Logf("%s: after %s", what, time.Since(startTime))
	}
	loggedProblems := func() (lines []string) {
		b, err := os.ReadFile(r.agentLogPath)
		if err != nil {
			t.Fatal(err)
		}
		for line := range bytes.Lines(b) {
			if bytes.Contains(line, []byte("level=WARN")) || bytes.Contains(line, []byte("level=ERROR")) {
				lines = append(lines, string(line))
			}
		}
		return lines
	}
	r.eventually("eth0 is protected", func() bool { return fmt.Sprint(protected()) == "[eth0]" })
	before := len(loggedProblems()) // earlier warnings are about the missing mail log

	a := lab.Sources(lab.Attack4, 1)[0]
	r.mustCtl("block", a.String())
	rename := func(from, to string) {
		link(func() error {
			l, err := netlink.LinkByName(from)
			if err != nil {
				return err
			}
			err = netlink.LinkSetName(l, to)
			if errors.Is(err, syscall.EBUSY) { // before Linux 6.2, the interface must be down to be renamed
				err = errors.Join(netlink.LinkSetDown(l), netlink.LinkSetName(l, to), netlink.LinkSetUp(l))
			}
			return err
		})
	}
	for range 2 {
		link(func() error {
			return netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "ext0"}, PeerName: "peer0"})
		})
		awaitInterfaces("the new interface is protected", "[eth0 ext0]")
		rename("ext0", "uplink.7")
		awaitInterfaces("the renamed one stays", "[eth0 uplink.7]")
		link(func() error {
			l, err := netlink.LinkByName("uplink.7")
			if err != nil {
				return err
			}
			return netlink.LinkDel(l)
		})
		awaitInterfaces("the removed one is forgotten", "[eth0]")
	}
	r.eventually("its pin is gone", func() bool {
		pins, err := os.ReadDir(r.pinDir)
		return err == nil && !slices.ContainsFunc(pins, func(e os.DirEntry) bool {
			return strings.Contains(e.Name(), "link-") && e.Name() != "link-eth0"
		})
	})
	if l := loggedProblems()[before:]; len(l) > 0 {
		t.Errorf("the agent logged warnings or errors:\n%s", strings.Join(l, ""))
	}

	// Rename the interface that carries the traffic. The block must still be enforced, and status must show the new
	// name.
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the block is not enforced")
	}
	rename("eth0", "wan0")
	// The interface has lost its route if the rename took it down.
	if err := host.AddRoute("wan0", netip.MustParsePrefix("0.0.0.0/0"), lab.Router4); err != nil && !errors.Is(err, syscall.EEXIST) {
		t.Fatal(err)
	}
	awaitInterfaces("eth0 is wan0 now", "[wan0]")
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the block is not enforced under the new name")
	}

	// Packets to an exempt local address pass, while other addresses stay protected. Nothing listens on the port, so a
	// packet that passes is answered with a reset.
	if err := host.AddAddr("wan0", netip.MustParsePrefix("192.0.2.26/24")); err != nil {
		t.Fatal(err)
	}
	if r.connectTimesOut(a, netip.AddrPortFrom(netip.MustParseAddr("192.0.2.26"), 25)) {
		t.Error("packets to an exempt address are dropped")
	}
	if s := r.status(); s.Packets["pass_exempt"] == 0 {
		t.Errorf("no packet has the reason pass_exempt: %v", s.Packets)
	}
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the block is not enforced on the non-exempt address")
	}
	r.eventually("status notes that no process is listening", func() bool {
		return slices.ContainsFunc(r.status().Notes, func(w string) bool {
			return strings.Contains(w, "no process is listening on a protected port")
		})
	})
}

// TestOffIssuedWhileAgentHangsStaysInEffect checks that an agent that was unresponsive during the off command does not
// switch the filter back on when it resumes.
func TestOffIssuedWhileAgentHangsStaysInEffect(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, "")
	r.start()
	a := lab.Sources(lab.Attack4, 1)[0]
	r.mustCtl("block", a.String())
	r.freeze()
	r.mustCtl("off", "--pins", r.pinDir, "--state-dir", r.dir)
	if err := r.agent.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	r.eventually("the agent reports that the filter is off", func() bool { return r.status().Off != nil })
	if s := r.status(); len(s.Interfaces) > 0 || r.connectTimesOut(a, mxAddr) {
		t.Errorf("it drops again: %v", s.Interfaces)
	}
	r.mustCtl("on", "--pins", r.pinDir, "--state-dir", r.dir)
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the source is not dropped after on")
	}
}
