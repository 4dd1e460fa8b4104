//go:build linux

package e2e

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/netip"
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

// newContainerRig returns a mail host without a mail server, whose unprivileged agent has a root helper.
func newContainerRig(t *testing.T, config string) (*rig, *lab.Lab) {
	t.Helper()
	requireRootFS(t, lab.KindPostfix)
	l := newLab(t)
	top, err := l.StandardTopology()
	if err != nil {
		t.Fatal(err)
	}

	logs := "logs: [{file: " + l.Dir() + "/postfix*/log/mail.log}]\n"
	r := newRigOnHost(t, top, 0, l.Dir(), config+logs)
	r.serveHookSocket(config)
	return r, l
}

// attackAndLinger tries up to 60 recipients, one at a time. Like a real bot, it gives up silently when its packets are
// dropped, so the server learns nothing of the session's end.
func (r *rig) attackAndLinger(from netip.Addr, to netip.AddrPort) {
	ctx, cancel := context.WithTimeout(r.t.Context(), 10*time.Second)
	defer cancel()
	conn, err := r.topology.Net.Dial(ctx, from, to)
	if err != nil {
		return
	}
	r.t.Cleanup(func() { conn.Close() })

	replies := bufio.NewReader(conn)
	commands := []string{"HELO client.example.net", "MAIL FROM:<a@example.net>"}
	for i := range 60 {
		commands = append(commands, fmt.Sprintf("RCPT TO:<guess%d.%x@example.org>", i, from.AsSlice()))
	}

	for _, command := range commands {
		_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
		if _, err := replies.ReadString('\n'); err != nil {
			return
		}
		_, _ = fmt.Fprintf(conn, "%s\r\n", command)
	}
}

// attackInBatches runs attackAndLinger from each attacker, and waits for a block after each batch. The batches are so
// small that they do not start flood mode.
func (r *rig) attackInBatches(attackers []netip.Addr) {
	r.t.Helper()
	for batch := range slices.Chunk(attackers, 5) {
		var all sync.WaitGroup
		for _, a := range batch {
			all.Go(func() { r.attackAndLinger(a, mxAddr) })
		}
		r.t.Cleanup(all.Wait)
		r.awaitBlock(batch[len(batch)-1])
	}
}

// awaitSessionsEnded waits until the attackers are blocked and Postfix has ended all sessions of their network,
// which is given as the text with which their addresses begin.
func (r *rig) awaitSessionsEnded(network string, attackers ...netip.Addr) {
	r.t.Helper()
	r.awaitBlock(attackers[len(attackers)-1])
	r.eventually("Postfix has no session of "+network+" left", func() bool {
		log := readFile(r.t, r.mta.LogPath())
		begun := strings.Count(log, ": connect from unknown["+network)
		ended := strings.Count(log, "disconnect from unknown["+network)
		return begun >= len(attackers) && ended == begun
	})
}

// isNeverBlocked reports whether a is exempt from blocking, as the addresses in Postfix's mynetworks are.
func (r *rig) isNeverBlocked(a netip.Addr) bool { return r.why(a).Decision.Rule == block.RuleNever }

// TestPostfixBehindDNATIsProtected attacks a Postfix with 100 processes from 110 clients, which would otherwise keep
// all processes until they time out. It then recreates the container with other settings.
func TestPostfixBehindDNATIsProtected(t *testing.T) {
	r, l := newContainerRig(t, "")
	trusted := netip.MustParsePrefix("203.0.113.128/25")
	trustedClient := trusted.Addr().Next()
	postfix := r.startPostfixInContainer(l, "postfix1", lab.Options{
		HardErrorLimit: 100,
		MyNetworks:     []netip.Prefix{trusted},
		Main: map[string]string{
			"list":                    "bl.example.net",
			"smtpd_data_restrictions": "reject_rbl_client $list",
		},
	})
	r.publishPort(25, 0, 25)
	r.start()

	// The agent finds the container and reads its settings.
	s := r.status()
	if len(s.Containers) != 1 {
		t.Fatalf("containers are %+v, want one; notes: %q", s.Containers, s.Notes)
	}
	if got := s.Containers[0]; got.Address != lab.ContainerAddr4(0) || !got.Settings {
		t.Fatalf("the container is %+v, want %s with its settings; notes: %q", got, lab.ContainerAddr4(0), s.Notes)
	}
	expectLacks(t, "notes", strings.Join(s.Notes, "\n"), "container")
	if !r.isNeverBlocked(trustedClient) {
		t.Error("the container's mynetworks is not exempt")
	}

	config := filepath.Join(r.dir, "conf.yaml")
	report, _ := r.host.Command(filepath.Join(binDir, "mxshield-agent"), "--config", config, "check").CombinedOutput()
	expectContains(t, "check", string(report), "Postfix serves up to 100 clients",
		"from the mail server: bl.example.net", "automatically: example.org", "Postfix settings in use")

	// The sessions of blocked clients are closed, so processes remain for legitimate mail.
	attackers := lab.Sources(lab.Attack4, 110)
	r.attackInBatches(attackers)
	r.awaitSessionsEnded("198.18.", attackers...)
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{})

	// The settings of the container outlast it, and a restart of the agent.
	mustSucceed(t, postfix.Stop())
	mustSucceed(t, r.host.DetachContainer(0))
	r.eventually("the container is released", func() bool { return len(r.status().Containers) == 0 })
	if !r.isNeverBlocked(trustedClient) {
		t.Error("mynetworks is forgotten while the container is down")
	}

	r.kill()
	r.start()
	if !r.isNeverBlocked(trustedClient) {
		t.Error("mynetworks is forgotten if the agent starts before the container")
	}

	// The settings of a new container replace them.
	r.startPostfixInContainer(l, "postfix2", lab.Options{
		HardErrorLimit: 100,
		MyNetworks:     []netip.Prefix{netip.MustParsePrefix("203.0.113.64/26")},
	})
	attacker6 := lab.Attack6.Addr().Next()
	r.attackAndLinger(attacker6, mxAddr6)
	r.awaitSessionsEnded("2001:db8:bad:", attacker6)
	r.eventually("the new mynetworks applies", func() bool {
		return r.isNeverBlocked(netip.MustParseAddr("203.0.113.65")) && !r.isNeverBlocked(trustedClient)
	})
}

// TestFloodBehindDNATIsDetected fills a Postfix in a container with idle connections. Flood mode must start and close
// some of them.
func TestFloodBehindDNATIsDetected(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r, l := newContainerRig(t, "")
	r.startPostfixInContainer(l, "postfix", lab.Options{ProcessLimit: 10})
	r.publishPort(25, 0, 25)
	r.start()

	// Each poll opens idle connections from the next 20 sources, twice as many as Postfix has processes.
	const perPoll = 20
	sources := lab.Sources(lab.Attack4, 4000)
	r.eventually("flood mode closes idle connections", func() bool {
		for _, a := range sources[:perPoll] {
			go r.connectAndIdle(a, mxAddr)
		}
		sources = append(sources[perPoll:], sources[:perPoll]...)

		flood := r.status().Flood
		return flood.Floods > 0 && flood.Ended > 0
	})
}

// connectAndIdle opens a connection that stays open until the test ends.
func (r *rig) connectAndIdle(from netip.Addr, to netip.AddrPort) {
	if c, err := r.topology.Net.Dial(r.t.Context(), from, to); err == nil {
		context.AfterFunc(r.t.Context(), func() { c.Close() })
	}
}

// serveInContainer accepts connections to a port, and keeps a process in the container, as every container has one. The
// returned function reports whether the server's side of a client's connection is open.
func (r *rig) serveInContainer(container *lab.Host, port uint16) (isOpen func(netip.Addr) bool) {
	r.t.Helper()
	listener, err := container.Listen(r.t.Context(), fmt.Sprintf(":%d", port))
	if err != nil {
		r.t.Fatal(err)
	}

	process := container.Command("sleep", "infinity")
	if err := process.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		listener.Close()
		_ = process.Process.Kill()
		_ = process.Wait()
	})

	var open sync.Map
	go func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			client := c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap()
			open.Store(client, true)
			go func() {
				defer c.Close()
				_, _ = c.Read(make([]byte, 1)) // returns when the connection is closed, since clients send nothing
				open.Delete(client)
			}()
		}
	}()

	return func(client netip.Addr) bool {
		_, ok := open.Load(client)
		return ok
	}
}

// TestSeparateContainersAndTranslatedPorts runs an SMTP server on a translated port, an IMAP server in a second
// container, and an unpublished Postfix whose settings must be ignored.
func TestSeparateContainersAndTranslatedPorts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	exemptAddr := netip.MustParseAddr("192.0.2.99")
	r, l := newContainerRig(t, "exempt: ["+exemptAddr.String()+"]\n")
	if err := r.host.AddAddr("eth0", netip.PrefixFrom(exemptAddr, 32)); err != nil {
		t.Fatal(err)
	}

	const smtpContainer, imapContainer = 1, 2 // the unpublished Postfix has the number 0
	smtpOpen := r.serveInContainer(r.newContainer(l, "smtp", smtpContainer), 2525)
	imapOpen := r.serveInContainer(r.newContainer(l, "imap", imapContainer), 143)
	r.startPostfixInContainer(l, "postfix", lab.Options{MyNetworks: []netip.Prefix{lab.Attack4}})
	r.publishPort(25, smtpContainer, 2525)
	r.publishPort(143, imapContainer, 143)

	// The connections exist before the agent starts.
	attacker := netip.MustParseAddr("198.18.0.1")
	viaExempt := netip.MustParseAddr("198.18.0.2")
	r.connectAndIdle(attacker, mxAddr)
	r.connectAndIdle(attacker, netip.AddrPortFrom(lab.MX4, 143))
	r.connectAndIdle(viaExempt, netip.AddrPortFrom(exemptAddr, 25))
	r.eventually("the connections are open", func() bool {
		return smtpOpen(attacker) && imapOpen(attacker) && smtpOpen(viaExempt)
	})

	r.start()
	r.eventually("the IMAP port is protected", func() bool { return slices.Contains(r.status().Ports.Mailbox, 143) })
	expectContains(t, "notes", strings.Join(r.status().Notes, "\n"), "container 172.22.1.3 does not run Postfix")

	// A block closes connections in both containers, except those to the exempt address.
	r.mustCtl("block", viaExempt.String(), attacker.String())
	r.eventually("the attacker's connections are closed", func() bool {
		return !smtpOpen(attacker) && !imapOpen(attacker)
	})
	if !smtpOpen(viaExempt) {
		t.Error("a connection to an exempt address was closed")
	}
}

// isolatePostfixScript gives Postfix a mynetworks setting that the test can recognize, and restarts it in a network
// namespace of its own.
const isolatePostfixScript = `postconf mynetworks=203.0.113.128/25
mkdir /etc/systemd/system/postfix@.service.d
printf '[Service]\nPrivateNetwork=yes\n' >/etc/systemd/system/postfix@.service.d/network.conf
systemctl daemon-reload
systemctl restart postfix@-`

// TestSandboxedAgentProtectsContainer checks that the shipped units permit the inspection. Debian's Postfix runs in a
// private network namespace.
func TestSandboxedAgentProtectsContainer(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	machine := bootDebian(t, lab.KindDebian12, nil)
	machine.apt("install", "/root/package.deb")

	// Connect Postfix's namespace to the host like that of a container.
	machine.run("sh", "-ec", isolatePostfixScript)
	masterPID := machine.run("cat", "/var/spool/postfix/pid/master.pid")
	container, err := machine.systemd.ServiceHost("postfix", masterPID)
	mustSucceed(t, err)
	mustSucceed(t, machine.host.AttachContainer(container, 0))
	machine.publishPort(25, 0, 25)

	// The host has a postconf of its own, so only a forwarded connection shows that the container is the mail server.
	attacker := netip.MustParseAddr("198.18.0.1")
	machine.connectAndIdle(attacker, mxAddr)
	machine.eventually("the agent uses the container's settings", func() bool {
		return strings.Contains(machine.run("mxshieldctl", "why", "203.0.113.129"), "mynetworks") &&
			strings.Contains(machine.run("mxshieldctl", "status"), "Postfix settings in use")
	})

	// A block closes the session.
	isLogged := func(text string) bool { return strings.Contains(machine.run("journalctl", "--no-pager"), text) }
	machine.eventually("Postfix has a session", func() bool { return isLogged(" connect from unknown[198.18.0.1]") })
	machine.run("mxshieldctl", "block", attacker.String())
	machine.eventually("the session is closed", func() bool { return isLogged("disconnect from unknown[198.18.0.1]") })
}
