//go:build linux

package e2e

import (
	"bufio"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// watchProcess is a `mxshieldctl watch` process that feeds one of the shipped hooks.
type watchProcess struct {
	r   *rig
	cmd *exec.Cmd
}

func (r *rig) startWatchHook(hook string, args ...string) *watchProcess {
	r.t.Helper()
	w := &watchProcess{r: r}
	w.cmd = r.host.Command(filepath.Join(binDir, "mxshieldctl"), append([]string{"--socket", filepath.Join(r.dir, "sock"), "watch", "--", "../package/hooks/" + hook}, args...)...)
	out, err := os.Create(filepath.Join(r.dir, hook+".out"))
	if err != nil {
		r.t.Fatal(err)
	}
	w.cmd.Stdout, w.cmd.Stderr = out, out
	if err := w.cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		_ = w.cmd.Process.Signal(syscall.SIGTERM)
		if err := w.cmd.Wait(); err != nil || r.t.Failed() {
			b, _ := os.ReadFile(out.Name())
			r.t.Errorf("%s: %v\n%s", hook, err, lastBytes(b, 2000))
		}
	})
	return w
}

// signalHook sends a signal to the hook rather than to its parent mxshieldctl.
func (w *watchProcess) signalHook(s syscall.Signal) {
	w.r.t.Helper()
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", w.cmd.Process.Pid))
	for _, thread := range threads {
		b, _ := os.ReadFile(thread)
		for child := range strings.FieldsSeq(string(b)) {
			pid, _ := strconv.Atoi(child)
			if err := syscall.Kill(pid, s); err != nil {
				w.r.t.Fatal(err)
			}
			return
		}
	}
	w.r.t.Fatal("the hook has exited")
}

// TestWatchHooksMirrorBlocklist checks that the shipped hooks keep a real nftables set and a real database in sync with
// the list command, through a burst of 30,000 blocks, a hook that hangs meanwhile, and a restart of the agent.
func TestWatchHooksMirrorBlocklist(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	r := newRigWithoutMTA(t, "")
	mail := filepath.Join(r.dir, "mail.log")
	r.writeConfig("logs: [{file: " + mail + "}]\n")
	if err := os.WriteFile(mail, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	root := requireRootFS(t, lab.KindHooks)
	r.start()
	in := []string{"unshare", "-m", "sh", "-c", `mount --bind "$1" "$2/run" && shift && exec chroot "$@"`, "sh", r.dir, root}
	run := func(args ...string) string {
		cmd := r.host.Command(in[0], append(in[1:], args...)...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Sprintf("%s%v", out, err)
		}
		return string(out)
	}
	r.startWatchHook("nft.sh", append(in, "nft", "-f", "-")...)
	db := r.startWatchHook("database.sh", append(in, "sqlite3", "-bail", "-cmd", ".timeout 60000", "/run/panel.db")...)
	syslog, err := net.ListenPacket("unixgram", filepath.Join(r.dir, "syslog"))
	if err != nil {
		t.Fatal(err)
	}
	defer syslog.Close()
	r.startWatchHook("syslog.sh", "--socket", filepath.Join(r.dir, "syslog"))

	inDB := func() string { return run("sqlite3", "/run/panel.db", "select prefix from blocked") }
	r.mustCtl("block", "203.0.113.0/24", "--reason", `o'no\`)
	r.mustCtl("unblock", "203.0.113.7")
	r.eventually("the database contains the first block", func() bool { return inDB() == "203.0.113.0/24\n" })
	db.signalHook(syscall.SIGSTOP)
	const sources = 30_000
	sender := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}) }
	f, err := os.OpenFile(mail, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewWriter(f)
	for i := range sources {
		for n := range 18 { // some names collide in the scorer's sketch and count as repeats
			fmt.Fprintf(lines, "%s mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <u%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<u%[3]d@example.org> proto=ESMTP helo=<h>\n",
				time.Now().Format(time.Stamp), sender(i), n)
		}
	}
	if err := lines.Flush(); err != nil {
		t.Fatal(err)
	}
	f.Close()
	r.eventually("all are blocked", func() bool { return r.status().Blocks.Blocks > sources })
	r.kill()
	r.start()
	// The last blocks were not yet saved, so the new agent has to make them again.
	r.eventually("all are blocked again", func() bool { return r.status().Blocks.Blocks > sources })
	r.mustCtl("unblock", sender(1).String())
	db.signalHook(syscall.SIGCONT)

	want := map[string]bool{}
	sets := map[string]bool{}
	for row := range strings.Lines(r.mustCtl("list", "--limit", "0")) {
		if p := strings.Fields(row)[0]; strings.ContainsAny(p, "./") {
			want[p] = true
			if !strings.Contains(p, "/") {
				sets[p] = true
			}
		}
	}
	if len(want) != sources { // the blocked network adds one entry, and the unblock removes one
		t.Fatalf("%d are blocked", len(want))
	}
	equals := func(want map[string]bool, got string) bool {
		have := map[string]bool{}
		for _, p := range regexp.MustCompile(`\d+\.\d+\.\d+\.\d+(/\d\d)?`).FindAllString(got, -1) {
			have[strings.TrimSuffix(p, "/32")] = true
		}
		return maps.Equal(have, want)
	}
	r.eventually("the nftables set matches the blocklist", func() bool {
		return equals(sets, run("nft", "list", "set", "inet", "mxshield", "source4"))
	})
	r.eventually("the database matches the blocklist", func() bool { return equals(want, inDB()) })
	for set, elements := range map[string]string{"block4_24": "203.0.113.0", "allow4_32": "203.0.113.7"} {
		if got := run("nft", "list", "set", "inet", "mxshield", set); !strings.Contains(got, "{ "+elements+" ") {
			t.Errorf("%s", got)
		}
	}
	b := make([]byte, 1000)
	n := 0
	r.eventually("syslog has received a block", func() bool {
		_ = syslog.SetReadDeadline(time.Now().Add(waitTimeout))
		n, _, err = syslog.ReadFrom(b)
		return err != nil || strings.Contains(string(b[:n]), "mxshield: block 198.18.")
	})
	if err != nil {
		t.Errorf("syslog got %q, %v", b[:n], err)
	}
}

// TestDatabaseHookCreatesTableFirst checks that CREATE TABLE precedes BEGIN, even if the full set restarts within a
// batch. In MySQL, CREATE TABLE commits an open transaction.
func TestDatabaseHookCreatesTableFirst(t *testing.T) {
	hook := exec.Command("../package/hooks/database.sh", "cat")
	hook.Stdin = strings.NewReader("all\nblock 192.0.2.1/32 0 all manual mx1 -\nall\nblock 192.0.2.2/32 0 all manual mx1 -\nnow\n")
	out, err := hook.Output()
	var verbs []string
	for line := range strings.Lines(string(out)) {
		verbs = append(verbs, strings.Fields(line)[0])
	}
	if got := strings.Join(verbs, " "); err != nil || got != "create begin; delete delete insert commit;" {
		t.Errorf("%v\n%s", err, out)
	}
}
