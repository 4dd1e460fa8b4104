//go:build linux

package e2e

import (
	"bufio"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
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

// startWatchHook runs a shipped hook with the given arguments until the test ends.
func (r *rig) startWatchHook(hook string, args ...string) *watchProcess {
	r.t.Helper()
	socket := filepath.Join(r.dir, "sock")
	args = append([]string{"--socket", socket, "watch", "--", "../package/hooks/" + hook}, args...)
	w := &watchProcess{r: r, cmd: r.host.Command(filepath.Join(binDir, "mxshieldctl"), args...)}
	out, err := os.Create(filepath.Join(r.dir, hook+".out"))
	if err != nil {
		r.t.Fatal(err)
	}
	w.cmd.Stdout = out
	w.cmd.Stderr = out
	if err := w.cmd.Start(); err != nil {
		r.t.Fatal(err)
	}

	r.t.Cleanup(func() {
		_ = w.cmd.Process.Signal(syscall.SIGTERM)
		if err := w.cmd.Wait(); err != nil || r.t.Failed() {
			b, _ := os.ReadFile(out.Name())
			r.t.Errorf("watch -- %s ended with the error %v and printed:\n%s", hook, err, lastBytes(b, 2000))
		}
	})
	return w
}

// signalHook sends a signal to the hook rather than to its parent mxshieldctl.
func (w *watchProcess) signalHook(s syscall.Signal) {
	w.r.t.Helper()
	// The hook is the only child process, but any thread of mxshieldctl may have started it.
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

// writeAttackBurst appends enough rejections to the log at path to block the first n addresses of lab.Attack4.
func writeAttackBurst(t *testing.T, path string, n int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	mustSucceed(t, err)
	defer f.Close()

	w := bufio.NewWriter(f)
	source := lab.Attack4.Addr()
	for range n {
		// Ten names cause a block, but some collide in the scorer's sketch and count as repeats.
		for name := range 18 {
			message := rejectMessage(source, fmt.Sprintf("u%d@example.org", name))
			fmt.Fprintf(w, "%s mx1 postfix/smtpd[7]: %s\n", time.Now().Format(time.Stamp), message)
		}
		source = source.Next()
	}
	mustSucceed(t, w.Flush())
}

// listedBlocks returns the set of all that the list command shows as blocked, and the subset of single addresses.
func (r *rig) listedBlocks() (all, addresses map[string]bool) {
	all, addresses = map[string]bool{}, map[string]bool{}
	for row := range strings.Lines(r.mustCtl("list", "--limit", "0")) {
		client := strings.Fields(row)[0]
		if !strings.ContainsAny(client, "./") {
			continue // not the row of a block
		}
		all[client] = true
		if !strings.Contains(client, "/") {
			addresses[client] = true
		}
	}
	return all, addresses
}

// findIPv4Prefixes returns the set of the IPv4 addresses and networks in text, as the list command writes them.
func findIPv4Prefixes(text string) map[string]bool {
	found := map[string]bool{}
	for _, prefix := range regexp.MustCompile(`\d+\.\d+\.\d+\.\d+(/\d\d)?`).FindAllString(text, -1) {
		found[strings.TrimSuffix(prefix, "/32")] = true
	}
	return found
}

// chrootWithRunScript mounts the directory $1 at /run of the root file system $2, and runs a command there.
const chrootWithRunScript = `mount --bind "$1" "$2/run" && shift && exec chroot "$@"`

// TestWatchHooksMirrorBlocklist checks that the shipped hooks keep a real nftables set and a real database in sync with
// the list command, through a burst of 30,000 blocks, a hook that hangs meanwhile, and a restart of the agent.
func TestWatchHooksMirrorBlocklist(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t)
	r := newRigWithoutMTA(t, "")
	mail := filepath.Join(r.dir, "mail.log")
	r.writeConfig("logs: [{file: " + mail + "}]\n")
	mustSucceed(t, os.WriteFile(mail, nil, 0o644))
	root := requireRootFS(t, lab.KindHooks)
	r.start()

	// nft and sqlite3 run in a chroot, whose /run is the rig's directory.
	chroot := []string{"unshare", "-m", "sh", "-c", chrootWithRunScript, "sh", r.dir, root}
	run := func(args ...string) string {
		out, err := r.host.Command(chroot[0], slices.Concat(chroot[1:], args)...).CombinedOutput()
		if err != nil {
			return fmt.Sprintf("%s%v", out, err)
		}
		return string(out)
	}

	// Start the three hooks. The test itself is the syslog daemon.
	r.startWatchHook("nft.sh", append(chroot, "nft", "-f", "-")...)
	sqlite := append(chroot, "sqlite3", "-bail", "-cmd", ".timeout 60000", "/run/panel.db")
	db := r.startWatchHook("database.sh", sqlite...)
	syslog, err := net.ListenPacket("unixgram", filepath.Join(r.dir, "syslog"))
	mustSucceed(t, err)
	defer syslog.Close()
	r.startWatchHook("syslog.sh", "--socket", filepath.Join(r.dir, "syslog"))

	// The first block has a reason that would break careless SQL, and an exception.
	inDB := func() string { return run("sqlite3", "/run/panel.db", "select prefix from blocked") }
	r.mustCtl("block", "203.0.113.0/24", "--reason", `o'no\`)
	r.mustCtl("unblock", "203.0.113.7")
	r.eventually("the database contains the first block", func() bool { return inDB() == "203.0.113.0/24\n" })

	// The database hook hangs during the burst and the restart.
	const sources = 30_000
	db.signalHook(syscall.SIGSTOP)
	writeAttackBurst(t, mail, sources)
	r.eventually("all are blocked", func() bool { return r.status().Blocks.Blocks > sources })
	r.kill()
	r.start()
	// The last blocks were not yet saved, so the new agent has to make them again.
	r.eventually("all are blocked again", func() bool { return r.status().Blocks.Blocks > sources })
	r.mustCtl("unblock", "198.18.0.1")
	db.signalHook(syscall.SIGCONT)

	// All hooks catch up.
	blocks, addresses := r.listedBlocks()
	if len(blocks) != sources { // the blocked network adds one entry, and the unblock removes one
		t.Fatalf("list shows %d blocks, want %d", len(blocks), sources)
	}
	nftSet := func(name string) string { return run("nft", "list", "set", "inet", "mxshield", name) }
	r.eventually("the nftables set matches the blocklist", func() bool {
		return maps.Equal(findIPv4Prefixes(nftSet("source4")), addresses)
	})
	r.eventually("the database matches the blocklist", func() bool {
		return maps.Equal(findIPv4Prefixes(inDB()), blocks)
	})
	expectContains(t, "the set of blocked networks", nftSet("block4_24"), "{ 203.0.113.0 ")
	expectContains(t, "the set of exceptions", nftSet("allow4_32"), "{ 203.0.113.7 ")

	message := make([]byte, 1000)
	r.eventually("syslog has received a block", func() bool {
		_ = syslog.SetReadDeadline(time.Now().Add(waitTimeout))
		n, _, err := syslog.ReadFrom(message)
		if err != nil {
			t.Fatalf("syslog has received no block from the burst: %v", err)
		}
		return strings.Contains(string(message[:n]), "mxshield: block 198.18.")
	})
}

// TestDatabaseHookCreatesTableFirst checks that CREATE TABLE precedes BEGIN, even if the full set restarts within a
// batch. In MySQL, CREATE TABLE commits an open transaction.
func TestDatabaseHookCreatesTableFirst(t *testing.T) {
	hook := exec.Command("../package/hooks/database.sh", "cat")
	hook.Stdin = strings.NewReader(`all
block 192.0.2.1/32 0 all manual mx1 -
all
block 192.0.2.2/32 0 all manual mx1 -
now
`)
	out, err := hook.Output()
	if err != nil {
		t.Fatalf("database.sh: %v\n%s", err, out)
	}

	var verbs []string
	for line := range strings.Lines(string(out)) {
		verbs = append(verbs, strings.Fields(line)[0])
	}
	if got, want := strings.Join(verbs, " "), "create begin; delete delete insert commit;"; got != want {
		t.Errorf("the statements begin with %q, want %q:\n%s", got, want, out)
	}
}
