//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// agentPorts are the addresses of the agent's DNSBL and of its cluster port. It listens on both over UDP and TCP.
var agentPorts = []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:5353"), netip.MustParseAddrPort("127.0.0.1:7946")}

const syslogAddr = "127.0.0.1:5514"

const agentPortsConfig = `dns: {resolvers: [127.0.0.1], publish: {listen: "127.0.0.1:5353", zone: bl.mx.example}}
cluster: {bind: "127.0.0.1:7946"}
`

// tryToBindPorts repeatedly tries to bind agentPorts as an unprivileged user, with SO_REUSEADDR and SO_REUSEPORT, until
// ctx is canceled. It returns the number of successes by protocol and address, and the number of attempts.
func tryToBindPorts(ctx context.Context, h *lab.Host) (got map[string]int, tries int, err error) {
	got = map[string]int{}
	done := make(chan struct{})

	// h.Do cannot restore a thread that has dropped its privileges, so the thread exits with this goroutine.
	go func() {
		defer close(done)
		err = h.Do(func() error {
			const nobody = 65534
			if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, nobody, nobody, nobody); errno != 0 {
				return errno
			}

			for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
				n, err := tryEachAgentPort(got)
				tries += n
				if err != nil {
					return err
				}
			}
			return nil
		})
	}()
	<-done
	return got, tries, err
}

// tryEachAgentPort tries once to bind each of agentPorts over UDP and TCP, and counts the successes in bound.
func tryEachAgentPort(bound map[string]int) (tries int, err error) {
	for _, at := range agentPorts {
		for kind, protocol := range map[int]string{unix.SOCK_DGRAM: "udp", unix.SOCK_STREAM: "tcp"} {
			tries++
			err := bindShared(kind, at)
			if err == nil {
				bound[protocol+" "+at.String()]++
			} else if err != unix.EADDRINUSE {
				return tries, err
			}
		}
	}
	return tries, nil
}

// bindShared binds a socket of the given kind with the options for sharing a port, and closes it again.
func bindShared(kind int, at netip.AddrPort) error {
	fd, err := unix.Socket(unix.AF_INET, kind|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	for _, option := range []int{unix.SO_REUSEADDR, unix.SO_REUSEPORT} {
		if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, option, 1); err != nil {
			return err
		}
	}
	return unix.Bind(fd, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())})
}

// startPortHijackAttempts tries to bind the agent's ports as an unprivileged user until the returned function is
// called. The test fails if any attempt succeeds.
func (m *systemdMachine) startPortHijackAttempts() (end func()) {
	ctx, stop := context.WithCancel(m.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		got, tries, err := tryToBindPorts(ctx, m.topology.MX[0])
		if err != nil {
			m.t.Errorf("try to bind the agent's ports: %v", err)
		}
		if tries == 0 {
			m.t.Error("no attempt was made to bind the agent's ports, want at least one")
		}
		if len(got) > 0 {
			m.t.Errorf("an ordinary user bound %v in %d attempts, want all to fail", got, tries)
		}
		m.t.Logf("%d attempts to get a port", tries)
	}()
	return func() {
		stop()
		<-done
	}
}

// killAndAwaitExit sends a signal to the agent and returns when systemd has noticed its exit, one second before systemd
// restarts it.
func (m *systemdMachine) killAndAwaitExit(signal string) {
	m.t.Helper()
	old := m.unitProperty("MainPID")
	m.run("kill", "-s", signal, old)
	m.eventually("the agent is dead", func() bool { return m.unitProperty("MainPID") != old })
}

// expectListed checks over UDP and TCP that the agent's published DNSBL lists a.
func (m *systemdMachine) expectListed(what string, a netip.Addr) {
	m.t.Helper()
	for _, network := range []string{"udp", "tcp"} {
		start := time.Now()
		reply := m.queryDNS(agentPorts[0].String(), network, publishedName(a), dns.TypeA)
		if len(reply.Answer) != 1 {
			m.t.Errorf("%s, over %s: want one A record for %s, got:\n%v", what, network, a, reply)
		}
		m.t.Logf("%s: answered by %s after %s", what, network, time.Since(start).Round(time.Millisecond))
	}
}

// TestSystemdKeepsPortsBoundAcrossRestarts checks that an unprivileged user can never bind one of the agent's ports
// while the agent is killed, crashes or restarts. Syslog lines and DNSBL queries must be queued for the next agent.
func TestSystemdKeepsPortsBoundAcrossRestarts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	m := bootMachine(t, agentPortsConfig, nil)
	m.eventually("the agent listens on its ports", func() bool {
		s, ok := m.status()
		return ok && s.Publish != nil && s.Cluster != nil && s.Metrics != ""
	})
	blocked := netip.MustParseAddr("198.18.1.1")
	m.run(ctlPath, "block", blocked.String())
	m.expectListed("first", blocked)

	// Add a syslog port as the first of the logs.
	m.run("sed", "-i", `s/^logs: \[/&{syslog: "udp:`+syslogAddr+`"}, /`, "/etc/mxshield/mxshield.yaml")
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("it reads the syslog port", func() bool {
		s, ok := m.status()
		return ok && len(s.Inputs) == 2 && s.Inputs[0].State == "following"
	})

	// Lines that arrive while no agent runs are queued.
	end := m.startPortHijackAttempts()
	attacker := netip.MustParseAddr("198.18.2.2")
	m.killAndAwaitExit("KILL")
	const udpLogger = "logger --udp --rfc3164 --server 127.0.0.1 --port 5514"
	logOverUDPScript := strings.Replace(rejectLogScript(attacker), "logger", udpLogger, 1)
	m.run("sh", "-c", logOverUDPScript)
	m.eventually("the attacker logged while no agent ran is blocked", func() bool { return m.isBlocked(attacker) })

	// So are DNSBL queries.
	for _, signal := range []string{"SEGV", "TERM"} {
		m.killAndAwaitExit(signal)
		m.expectListed("after "+signal, blocked)
	}
	m.run("systemctl", "restart", "mxshield-agent")
	m.expectListed("after a restart", blocked)
	end()

	// Each of agentPorts has two sockets, and the syslog port and the metrics port have one each.
	if n := m.unitProperty("NFileDescriptorStore"); n != "6" {
		t.Errorf("systemd holds %s sockets, want 6", n)
	}

	// Stopping the agent releases the ports.
	m.run("systemctl", "stop", "mxshield-agent")
	for _, at := range agentPorts {
		if err := m.topology.MX[0].Do(func() error { return bindShared(unix.SOCK_DGRAM, at) }); err != nil {
			t.Errorf("a stopped agent keeps %s: %v", at, err)
		}
	}
}

// TestAgentSupportsSocketActivation checks that a .socket unit that only lists the addresses is enough to keep the
// agent's ports bound by systemd at all times.
func TestAgentSupportsSocketActivation(t *testing.T) {
	unit := "[Socket]\n"
	for _, at := range agentPorts {
		unit += fmt.Sprintf("ListenDatagram=%s\nListenStream=%[1]s\n", at)
	}

	m := bootMachine(t, agentPortsConfig, map[string]string{"mxshield-agent.socket": unit})
	m.eventually("the agent listens on its ports", func() bool {
		s, ok := m.status()
		return ok && s.Publish != nil && s.Cluster != nil
	})
	blocked := netip.MustParseAddr("198.18.1.1")
	m.run(ctlPath, "block", blocked.String())

	end := m.startPortHijackAttempts()
	m.expectListed("first", blocked)
	m.killAndAwaitExit("KILL")
	m.expectListed("after KILL", blocked)
	m.run("systemctl", "stop", "mxshield-agent")
	m.expectListed("after a stop: the query starts the agent", blocked)
	end()
}
