//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// programs runs mxshield-agent and mxshieldctl as they are built for the packages. The emulated machines set
// MXSHIELD_TEST_PROGRAMS to their directory. On the host, scripts/e2e tests the same and more.
type programs struct {
	t        *testing.T
	bin, dir string
	mailLog  *os.File
	agent    *exec.Cmd
}

func newPrograms(t *testing.T) *programs {
	bin := os.Getenv("MXSHIELD_TEST_PROGRAMS")
	if bin == "" {
		t.Skip("needs an emulated machine (sudo make kernels)")
	}

	dir := t.TempDir()
	mailLog, err := os.Create(filepath.Join(dir, "mail.log"))
	must(t, err)
	t.Cleanup(func() { mailLog.Close() })
	return &programs{t: t, bin: bin, dir: dir, mailLog: mailLog}
}

// startAgent starts the agent with a further config line, on the given host or else in the test's own namespace.
func (p *programs) startAgent(setting string, host *lab.Host) {
	t := p.t
	config := filepath.Join(p.dir, "mxshield.yaml")
	socket := filepath.Join(p.dir, "control.sock")
	pins := filepath.Join("/sys/fs/bpf", t.Name())
	must(t, os.WriteFile(config, fmt.Appendf(nil,
		"logs: [{file: %s}]\nstate: %s/state.db\nsocket: %s\npins: %s\ndns: {resolvers: [127.0.0.1]}\n%s\n",
		p.mailLog.Name(), p.dir, socket, pins, setting), 0o644))

	t.Setenv("MXSHIELD_STATE_DIR", p.dir)
	t.Setenv("MXSHIELD_SOCKET", socket)
	t.Setenv("MXSHIELD_PINS", pins)

	p.agent = exec.CommandContext(t.Context(), filepath.Join(p.bin, "mxshield-agent"), "--config", config)
	p.agent.Stdout = os.Stdout
	p.agent.Stderr = os.Stdout
	if host != nil {
		must(t, host.Do(p.agent.Start))
	} else {
		must(t, p.agent.Start())
	}
	t.Cleanup(func() { _ = p.agent.Wait() }) // the end of the test's context kills the agent
	eventually(t, "the agent responds", func() bool { return p.ctl("peers").Run() == nil })
}

func (p *programs) ctl(args ...string) *exec.Cmd {
	return exec.CommandContext(p.t.Context(), filepath.Join(p.bin, "mxshieldctl"), args...)
}

func (p *programs) mustCtl(args ...string) []byte {
	p.t.Helper()
	cmd := p.ctl(args...)
	cmd.Stderr = os.Stdout
	out, err := cmd.Output()
	if err != nil {
		p.t.Fatalf("mxshieldctl %v: %v\n%s", args, err, out)
	}
	return out
}

// The packaged agent blocks clients from its log and by command, and the blocks outlast it until they are purged.
func TestShippedProgramsDropBlockedClients(t *testing.T) {
	p := newPrograms(t)
	network, err := lab.New()
	must(t, err)
	t.Cleanup(func() { must(t, network.Close()) })
	top, err := network.StandardTopology()
	must(t, err)
	p.startAgent("attach: native", top.MX[0])

	// Nothing listens on the port, so the kernel responds with a reset unless the filter drops the SYN.
	isDropped := func(client netip.Addr) bool {
		server := lab.MX4
		if client.Is6() {
			server = lab.MX6
		}
		return lab.ConnectTimesOut(t.Context(), top.Net, client, netip.AddrPortFrom(server, 25), 2*time.Second)
	}
	checkBlocked := func(client, legitimate netip.Addr) {
		t.Helper()
		eventually(t, "the filter drops "+client.String(), func() bool {
			var why control.Why
			dropped := isDropped(client)
			must(t, json.Unmarshal(p.mustCtl("--output", "json", "why", client.String()), &why))
			return dropped && why.Drops > 0
		})
		eventually(t, legitimate.String()+" gets a response", func() bool { return !isDropped(legitimate) })
	}

	// A client that tries many unknown recipients is blocked automatically.
	automatic := lab.Sources(lab.Attack4, 1)[0]
	for i := range 50 {
		_, err := fmt.Fprintf(p.mailLog, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 "+
			"<user%[3]d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; "+
			"from=<s@example.net> to=<user%[3]d@example.org> proto=ESMTP helo=<h>\n",
			time.Now().Format(time.RFC3339), automatic, i)
		must(t, err)
	}
	checkBlocked(automatic, lab.Legitimate4)

	// The entry of an IPv4 CIDR range is aligned to only 4 bytes, which matters for atomic operations on arm64.
	p.mustCtl("block", "198.18.9.0/24")
	checkBlocked(netip.MustParseAddr("198.18.9.1"), lab.Legitimate4)

	// An IPv6 client is blocked and unblocked by command.
	manual := lab.Sources(lab.Attack6, 1)[0]
	p.mustCtl("block", manual.String())
	checkBlocked(manual, lab.Legitimate6)
	p.mustCtl("unblock", manual.String())
	eventually(t, "the unblocked client gets a response", func() bool { return !isDropped(manual) })

	// Stop the agent, and then remove its program.
	must(t, p.agent.Process.Signal(syscall.SIGTERM))
	must(t, p.agent.Wait())
	if !isDropped(automatic) {
		t.Error("the block ended when the agent stopped")
	}
	p.mustCtl("off", "--purge")
	if isDropped(automatic) {
		t.Error("packets are still dropped after off --purge")
	}
}

func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for start := time.Now(); !ok(); time.Sleep(time.Second) {
		if time.Since(start) > 2*time.Minute {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}
