//go:build linux

package e2e

import (
	"bufio"
	"errors"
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

// longerThanSocketScan is longer than the interval at which the agent looks for sessions of blocked sources.
const longerThanSocketScan = 1200 * time.Millisecond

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
		conn, err := r.topology.Net.Dial(r.t.Context(), from, to)
		if err != nil {
			r.t.Fatal(err)
		}
		r.t.Cleanup(func() { conn.Close() })
		list = append(list, idleSession{conn, bufio.NewReader(conn)})
	}

	for _, s := range list {
		_ = s.SetDeadline(time.Now().Add(waitTimeout))
		if line, err := s.in.ReadString('\n'); err != nil || !strings.HasPrefix(line, "220") {
			r.t.Fatalf("no greeting: %q, %v", line, err)
		}
	}
	return list
}

// isAlive reports whether the server still responds to a command.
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
		for _, family := range []uint8{syscall.AF_INET, syscall.AF_INET6} {
			sockets, err := netlink.SocketDiagTCP(family)
			if err != nil {
				return err
			}
			for _, s := range sockets {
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

// expectSessionsReset checks that the mail host has reset all of the sessions.
func expectSessionsReset(t *testing.T, what string, sessions []idleSession) {
	t.Helper()
	for i, s := range sessions {
		if !s.wasReset() {
			t.Errorf("%s: session %d of %d was not reset", what, i+1, len(sessions))
		}
	}
}

// expectSessionsAlive checks that the server still responds in all of the sessions.
func expectSessionsAlive(t *testing.T, what string, sessions []idleSession) {
	t.Helper()
	for i, s := range sessions {
		if !s.isAlive() {
			t.Errorf("%s: session %d of %d has ended, want it to stay open", what, i+1, len(sessions))
		}
	}
}

// TestNewBlockResetsOpenSessions checks that a manual or automatic block resets the open sessions of the source. All
// other sessions stay open, including those of the same source on ports outside the block's scope.
func TestNewBlockResetsOpenSessions(t *testing.T) {
	r := newRig(t, lab.Options{ProcessLimit: 200}, "")
	r.start()
	src := lab.Sources(lab.Attack4, 2)
	src6 := lab.Sources(lab.Attack6, 2)
	attacker4, bystander4 := src[0], src[1]
	bystander6, attacker6 := src6[0], src6[1]
	attackerPrefix := netip.PrefixFrom(attacker4, 32)

	const attackerSessions = 50
	attacker := r.openIdleSessions(attackerSessions, attacker4, mxAddr)
	other := r.openIdleSessions(2, bystander4, mxAddr)
	other = append(other, r.openIdleSessions(2, lab.Legitimate4, mxAddr)...)
	other = append(other, r.openIdleSessions(2, bystander6, mxAddr6)...)
	if n := r.countConnections(attackerPrefix); n != attackerSessions {
		t.Fatalf("the mail host has %d sessions of the attacker, want %d", n, attackerSessions)
	}

	// A manual block resets all sessions of the attacker, on both sides.
	lostLine := "lost connection after CONNECT from unknown[" + attacker4.String() + "]"
	lostBefore := countLines(t, r.mta.LogPath(), lostLine)
	r.mustCtl("block", attacker4.String(), "--for", "1h")
	startTime := time.Now()
	expectSessionsReset(t, "the attacker", attacker)
	r.eventually("the mail host has no session of the attacker", func() bool {
		return r.countConnections(attackerPrefix) == 0
	})
	t.Logf("%d sessions were gone %s after the block was acknowledged", attackerSessions, time.Since(startTime))
	r.eventually("smtpd has noticed", func() bool {
		return countLines(t, r.mta.LogPath(), lostLine) >= lostBefore+attackerSessions
	})
	expectSessionsAlive(t, "other sources", other)

	// An automatic IPv6 block covers the whole /64 on the MX port, but leaves the submission session open.
	mx := r.openIdleSessions(3, attacker6, mxAddr6)
	submission := r.openIdleSessions(1, attacker6, netip.AddrPortFrom(lab.MX6, 587))
	r.blockByDictionaryAttack(attacker6)
	expectSessionsReset(t, "the IPv6 attacker on the MX port", mx)
	expectSessionsAlive(t, "the IPv6 attacker on the submission port", submission)

	// Block a prefix that contains an allowlisted address.
	allowed := netip.MustParseAddr("198.18.5.8")
	r.mustCtl("allow", "add", allowed.String())
	inPrefix := r.openIdleSessions(2, netip.MustParseAddr("198.18.5.7"), mxAddr)
	allowlisted := r.openIdleSessions(2, allowed, mxAddr)
	r.mustCtl("block", "198.18.5.0/24", "--for", "1h")
	expectSessionsReset(t, "an address in the blocked prefix", inPrefix)
	expectSessionsAlive(t, "the allowlisted address", allowlisted)

	wantEnded := len(attacker) + len(mx) + len(inPrefix)
	if got := r.status().Ended; int(got) < wantEnded {
		t.Errorf("status counts %d ended sessions, want at least %d", got, wantEnded)
	}

	// No session is reset while the filter is off. Switching it on resets the sessions covered by blocks made
	// meanwhile.
	late := lab.Sources(netip.MustParsePrefix("198.18.9.0/24"), 1)[0]
	sessions := r.openIdleSessions(2, late, mxAddr)
	r.mustCtlWithPaths("off")
	r.mustCtl("block", late.String(), "--for", "1h")
	time.Sleep(longerThanSocketScan)
	expectSessionsAlive(t, "while the filter is off", sessions)
	r.mustCtlWithPaths("on")
	expectSessionsReset(t, "after on", sessions)
}

func TestDryRunKeepsSessionsOpen(t *testing.T) {
	r := newRig(t, lab.Options{}, "dry_run: true\n")
	r.start()
	a := lab.Sources(lab.Attack4, 1)[0]
	sessions := r.openIdleSessions(3, a, mxAddr)

	r.mustCtl("block", a.String())
	time.Sleep(longerThanSocketScan)
	expectSessionsAlive(t, "in a dry run", sessions)
}

// awaitInterfaces waits until the agent protects exactly the interfaces with the given sorted names.
func (r *rig) awaitInterfaces(what string, want ...string) {
	r.t.Helper()
	start := time.Now()
	r.eventually(what, func() bool {
		var names []string
		for _, iface := range r.status().Interfaces {
			names = append(names, iface.Name)
		}
		slices.Sort(names)
		return slices.Equal(names, want)
	})
	r.t.Logf("%s: after %s", what, time.Since(start))
}

// loggedProblems returns the warnings and errors in the agent's log.
func (r *rig) loggedProblems() (lines []string) {
	for line := range strings.Lines(readFile(r.t, r.agentLogPath)) {
		if strings.Contains(line, "level=WARN") || strings.Contains(line, "level=ERROR") {
			lines = append(lines, line)
		}
	}
	return lines
}

// changeLink calls change in the mail host's network namespace, with the interface of the given name.
func (r *rig) changeLink(name string, change func(netlink.Link) error) {
	r.t.Helper()
	err := r.host.Do(func() error {
		link, err := netlink.LinkByName(name)
		if err != nil {
			return err
		}
		return change(link)
	})
	mustSucceed(r.t, err)
}

// renameLink renames an interface of the mail host.
func (r *rig) renameLink(from, to string) {
	r.t.Helper()
	r.changeLink(from, func(link netlink.Link) error {
		err := netlink.LinkSetName(link, to)
		if errors.Is(err, syscall.EBUSY) { // before Linux 6.2, the interface must be down to be renamed
			err = errors.Join(netlink.LinkSetDown(link), netlink.LinkSetName(link, to), netlink.LinkSetUp(link))
		}
		return err
	})
}

// TestAgentFollowsInterfaceChanges checks that a running agent protects a new interface, keeps protecting a renamed
// one, and forgets a removed one without a warning.
func TestAgentFollowsInterfaceChanges(t *testing.T) {
	r := newRigWithoutMTA(t, "interfaces: [eth0, \"ext*\"]\nexempt: [192.0.2.26, \"2001:db8:25::26\"]\n")
	r.start()
	r.awaitInterfaces("eth0 is protected", "eth0")
	before := len(r.loggedProblems()) // earlier warnings are about the missing mail log
	source := lab.Sources(lab.Attack4, 1)[0]
	r.mustCtl("block", source.String())

	// An interface comes, is renamed and goes, twice.
	for range 2 {
		veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "ext0"}, PeerName: "peer0"}
		mustSucceed(t, r.host.Do(func() error { return netlink.LinkAdd(veth) }))
		r.awaitInterfaces("the new interface is protected", "eth0", "ext0")
		r.renameLink("ext0", "uplink.7")
		r.awaitInterfaces("the renamed one stays", "eth0", "uplink.7")
		r.changeLink("uplink.7", netlink.LinkDel)
		r.awaitInterfaces("the removed one is forgotten", "eth0")
	}

	r.eventually("only the pinned link of eth0 remains", func() bool {
		pins, err := os.ReadDir(r.pinDir)
		isOtherLink := func(e os.DirEntry) bool {
			return strings.Contains(e.Name(), "link-") && e.Name() != "link-eth0"
		}
		return err == nil && !slices.ContainsFunc(pins, isOtherLink)
	})
	if problems := r.loggedProblems()[before:]; len(problems) > 0 {
		t.Errorf("the agent logged warnings or errors:\n%s", strings.Join(problems, ""))
	}

	// Rename the interface that carries the traffic. The block must still be enforced, and status must show the new
	// name.
	if !r.connectTimesOut(source, mxAddr) {
		t.Error("the block is not enforced before the rename")
	}

	r.renameLink("eth0", "wan0")
	// The interface has lost its route if the rename took it down.
	err := r.host.AddRoute("wan0", netip.MustParsePrefix("0.0.0.0/0"), lab.Router4)
	if err != nil && !errors.Is(err, syscall.EEXIST) {
		t.Fatal(err)
	}
	r.awaitInterfaces("eth0 is wan0 now", "wan0")
	if !r.connectTimesOut(source, mxAddr) {
		t.Error("the block is not enforced under the new name")
	}

	// Packets to an exempt local address pass, while other addresses stay protected. Nothing listens on the port, so a
	// packet that passes is answered with a reset.
	exempt := netip.MustParseAddr("192.0.2.26")
	mustSucceed(t, r.host.AddAddr("wan0", netip.PrefixFrom(exempt, 24)))
	if r.connectTimesOut(source, netip.AddrPortFrom(exempt, 25)) {
		t.Error("packets to an exempt address are dropped")
	}
	if s := r.status(); s.Packets["pass_exempt"] == 0 {
		t.Errorf("no packet has the reason pass_exempt: %v", s.Packets)
	}
	if !r.connectTimesOut(source, mxAddr) {
		t.Error("the block is not enforced on the non-exempt address")
	}

	r.awaitNote("no process is listening on a protected port")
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
	r.mustCtlWithPaths("off")
	r.resume()

	r.eventually("the agent reports that the filter is off", func() bool { return r.status().Off != nil })
	if interfaces := r.status().Interfaces; len(interfaces) > 0 {
		t.Errorf("after off, the agent is attached to %+v, want no interface", interfaces)
	}
	if r.connectTimesOut(a, mxAddr) {
		t.Error("the source is dropped again after off")
	}

	r.mustCtlWithPaths("on")
	if !r.connectTimesOut(a, mxAddr) {
		t.Error("the source is not dropped after on")
	}
}
