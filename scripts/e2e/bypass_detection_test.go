//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"
	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// awaitWarning waits until the agent's status has a warning that contains all of words.
func (r *rig) awaitWarning(words ...string) {
	r.t.Helper()
	r.eventually(fmt.Sprintf("status warns of %q", words), func() bool {
		return slices.ContainsFunc(r.status().Warnings, func(w string) bool { return containsAll(w, words...) })
	})
}

// TestWarnsWhenBlockedSourcesBypassFilter simulates blocked sources that still open sessions because their packets
// arrive on an unprotected interface. The synthetic log's timestamps are 20 seconds ahead, so that the test does not
// have to wait.
func TestWarnsWhenBlockedSourcesBypassFilter(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	path := filepath.Join(r.dir, "mail.log")
	log, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	r.writeConfig(fmt.Sprintf("logs: [{file: %s}]\ntraps: [trap@example.org]\n", path))
	r.start()

	// logMessage appends a message of smtpd about a client, with a timestamp that is ahead of the clock.
	logMessage := func(ahead time.Duration, format string, a netip.Addr) {
		stamp := time.Now().Add(ahead).UTC().Format("2006-01-02T15:04:05.000000+00:00")
		line := stamp + " mx1 postfix/smtpd[9]: " + fmt.Sprintf(format, a) + "\n"
		if _, err := log.WriteString(line); err != nil {
			t.Fatal(err)
		}
	}

	// Three sources are blocked for hitting the spamtrap.
	const trapHit = "NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <trap@example.org>: " +
		"Recipient address rejected: User unknown in virtual mailbox table; " +
		"from=<s@example.com> to=<trap@example.org> proto=ESMTP helo=<h>"
	sources := []netip.Addr{
		netip.MustParseAddr("198.18.1.1"),
		netip.MustParseAddr("198.18.2.2"),
		netip.MustParseAddr("198.18.3.3"),
	}
	for _, a := range sources {
		logMessage(0, trapHit, a)
		r.awaitBlock(a)
	}

	// They still reach the mail server.
	for _, a := range sources {
		logMessage(time.Second, "connect from unknown[%s]", a) // connection already in flight when the block was made
	}
	for _, a := range sources {
		logMessage(20*time.Second, "connect from unknown[%s]", a)
	}
	r.awaitWarning("3 blocked clients reached the mail server", "is protected, so they probably arrive through a proxy")
}

// TestWarnsAboutLogWithoutMailEvents gives the agent a log that has only lines of cron. It must report that the log is
// not a mail log, instead of treating it as an idle one.
func TestWarnsAboutLogWithoutMailEvents(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	path := filepath.Join(r.dir, "syslog")
	stamp := time.Now().UTC().Format("2006-01-02T15:04:05.000000+00:00")
	text := strings.Repeat(stamp+" mx1 cron[7]: (root) CMD (true)\n", 400)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	r.writeConfig(fmt.Sprintf("logs: [{file: %s}]\n", path))
	r.start()
	r.awaitWarning(path, "none is a mail server event")
}

// TestReattachesWhenForeignProgramBypassesFilter twice attaches another eBPF program that runs before the filter and
// passes every packet. The agent must notice this from the packet counters, reattach ahead of that program, and warn.
func TestReattachesWhenForeignProgramBypassesFilter(t *testing.T) {
	testenv.Require(t, testenv.Long)
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "mail.log")
	attacker := netip.MustParseAddr("198.18.1.1")
	legitimate := netip.MustParseAddr("198.18.1.2")
	writeRejects(t, path, attacker, rejectsForBlock)
	r.writeConfig(fmt.Sprintf("attach: auto\nlogs: [{file: %s}]\n", path))
	r.start()
	r.awaitBlock(attacker)

	for _, remedy := range []string{
		"the filter is being reattached",
		"reattaching did not help, so tcx or clsact is being tried",
	} {
		if !r.connectTimesOut(attacker, mxAddr) {
			t.Fatal("the attacker is not dropped")
		}
		attachPassAllTCX(t, r.host)
		if r.connectTimesOut(attacker, mxAddr) {
			t.Fatal("invalid test setup: the other program does not pass all packets")
		}

		r.connectUntilWarning(legitimate, "eth0: the eBPF filter sees none of the incoming packets", remedy)
	}

	if !r.connectTimesOut(attacker, mxAddr) {
		t.Error("the attacker is not dropped")
	}
}

// connectUntilWarning generates traffic from a legitimate client until the status has a warning that begins with prefix
// and contains text. It also checks that the client is never dropped.
func (r *rig) connectUntilWarning(from netip.Addr, prefix, text string) {
	r.t.Helper()
	const connectionsPerPoll = 20
	isWanted := func(warning string) bool {
		return strings.HasPrefix(warning, prefix) && strings.Contains(warning, text)
	}

	end := time.Now().Add(4 * time.Minute)
	for i := 1; ; i++ {
		if i%connectionsPerPoll == 0 && slices.ContainsFunc(r.status().Warnings, isWanted) {
			return
		}

		time.Sleep(100 * time.Millisecond)
		if time.Now().After(end) {
			r.t.Fatalf("the warnings are %q, want one that contains %q", r.status().Warnings, text)
		}
		if r.connectTimesOut(from, mxAddr) {
			r.t.Errorf("the legitimate client %s is dropped", from)
		}
	}
}

// attachPassAllTCX attaches a program at the head of the TCX ingress chain. It passes every packet, so that no later
// program sees any.
func attachPassAllTCX(t *testing.T, host *lab.Host) {
	t.Helper()
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Name:         "somebody_else",
		Type:         ebpf.SchedCLS,
		License:      "GPL",
		Instructions: asm.Instructions{asm.LoadImm(asm.R0, 0, asm.DWord), asm.Return()}, // TCX_PASS
	})
	if err != nil {
		t.Fatal(err)
	}
	defer prog.Close()

	err = host.Do(func() error {
		dev, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		l, err := link.AttachTCX(link.TCXOptions{
			Program:   prog,
			Interface: dev.Attrs().Index,
			Attach:    ebpf.AttachTCXIngress,
			Anchor:    link.Head(),
		})
		if err == nil {
			t.Cleanup(func() { l.Close() })
		}
		return err
	})
	testenv.Require(t, testenv.KernelFeature("tcx", err, ebpf.ErrNotSupported))
}
