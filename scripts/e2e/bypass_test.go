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
)

// warned waits until status has a warning with the words.
func (r *rig) warned(words ...string) {
	r.t.Helper()
	r.eventually(fmt.Sprintf("status warns of %q", words), func() bool {
		for _, w := range r.status().Warnings {
			all := true
			for _, word := range words {
				all = all && strings.Contains(w, word)
			}
			if all {
				return true
			}
		}
		return false
	})
}

// TestPassedBy: blocked sources start sessions all the same, since they come in another way than over the shielded interface. A log
// tells of it, in which the mail server's clock is 20 seconds ahead, so that the test need not wait.
func TestPassedBy(t *testing.T) {
	r := bareRig(t, noLog)
	path := filepath.Join(r.dir, "mail.log")
	log, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	r.configure(fmt.Sprintf("logs: [{file: %s}]\ntraps: [trap@example.org]\n", path))
	r.start()
	write := func(ahead time.Duration, format string, a netip.Addr) {
		line := time.Now().Add(ahead).UTC().Format("2006-01-02T15:04:05.000000+00:00") + " mx1 postfix/smtpd[9]: " + fmt.Sprintf(format, a) + "\n"
		if _, err := log.WriteString(line); err != nil {
			t.Fatal(err)
		}
	}
	sources := []netip.Addr{netip.MustParseAddr("198.18.1.1"), netip.MustParseAddr("198.18.2.2"), netip.MustParseAddr("198.18.3.3")}
	for _, a := range sources {
		write(0, "NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <trap@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.com> to=<trap@example.org> proto=ESMTP helo=<h>", a)
		r.awaitBlock(a)
	}
	for _, a := range sources {
		write(time.Second, "connect from unknown[%s]", a) // on its way when the block was made
	}
	for _, a := range sources {
		write(20*time.Second, "connect from unknown[%s]", a)
	}
	r.warned("3 blocked sources started sessions all the same", "is shielded, so their packets come another way")
}

// TestUnreadLog: a log that is no mail server's is told from a quiet one.
func TestUnreadLog(t *testing.T) {
	r := bareRig(t, noLog)
	path := filepath.Join(r.dir, "syslog")
	text := strings.Repeat(time.Now().UTC().Format("2006-01-02T15:04:05.000000+00:00")+" mx1 cron[7]: (root) CMD (true)\n", 400)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	r.configure(fmt.Sprintf("logs: [{file: %s}]\n", path))
	r.start()
	r.warned(path, "none of them tells")
}

// TestStandstill: somebody's program takes the packets before ours and lets all in, twice. The agent notices it by the counts, gets before that
// program again, and says what it did.
func TestStandstill(t *testing.T) {
	if !long {
		t.Skip("skipped: the agent counts in minutes; MXSHIELD_TEST_LONG=1 runs it, and agent.TestStandstill does the same by another clock")
	}
	r := bareRig(t, "")
	path := filepath.Join(r.dir, "mail.log")
	attacker, friend := netip.MustParseAddr("198.18.1.1"), netip.MustParseAddr("198.18.1.2")
	writeRejects(t, path, attacker, 20)
	r.configure(fmt.Sprintf("attach: auto\nlogs: [{file: %s}]\n", path))
	r.start()
	r.awaitBlock(attacker)
	for _, text := range []string{"it is attached anew", "again. With `attach: auto`"} {
		if !r.timesOut(attacker, mx) {
			t.Fatal("the attacker comes through")
		}
		letAllIn(t, r.host)
		if r.timesOut(attacker, mx) {
			t.Fatal("the other program does not let all in, so this test shows nothing")
		}
		said := func() bool {
			return slices.ContainsFunc(r.status().Warnings, func(w string) bool { return strings.HasPrefix(w, "eth0: packets arrive") && strings.Contains(w, text) })
		}
		end := time.Now().Add(4 * time.Minute)
		for i := 1; i%20 > 0 || !said(); i++ {
			time.Sleep(100 * time.Millisecond)
			if time.Now().After(end) {
				t.Fatalf("status does not say %q", text)
			}
			if r.timesOut(friend, mx) {
				t.Error("a friend does not come through")
			}
		}
	}
	if !r.timesOut(attacker, mx) {
		t.Error("the attacker comes through")
	}
}

// letAllIn puts a program before all others at tcx that lets every packet in, and shows it to none of them.
func letAllIn(t *testing.T, host *lab.Host) {
	t.Helper()
	prog, err := ebpf.NewProgram(&ebpf.ProgramSpec{Name: "somebody_else", Type: ebpf.SchedCLS, License: "GPL",
		Instructions: asm.Instructions{asm.LoadImm(asm.R0, 0, asm.DWord), asm.Return()}}) // TCX_PASS
	if err != nil {
		t.Fatal(err)
	}
	defer prog.Close()
	if err := host.Do(func() error {
		dev, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		l, err := link.AttachTCX(link.TCXOptions{Program: prog, Interface: dev.Attrs().Index, Attach: ebpf.AttachTCXIngress, Anchor: link.Head()})
		if err == nil {
			t.Cleanup(func() { l.Close() })
		}
		return err
	}); err != nil {
		t.Skip("skipped: no tcx: ", err)
	}
}
