//go:build linux

package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// This file has the log inputs and the resource measurements of TestCPUFootprintComparedWithRelease030.

// footprintTrap is the spamtrap of the agents. One message to it causes a block.
const footprintTrap = "trap@example.org"

// A footprintInput is one kind of log input, and two agents that receive the same lines through it.
type footprintInput struct {
	name    string
	rigs    [2]*rig                     // the earlier release and the current build
	format  func(message string) []byte // encodes a message of smtpd
	writers []io.Writer
	// attackPeriod is how long an attacker's packets are probed after its log line.
	attackPeriod time.Duration
	attackers    int // number of attacks so far
}

// newFootprintInput creates the hosts of both agents. old is the directory of the earlier release.
func newFootprintInput(t *testing.T, name, old string) *footprintInput {
	in := &footprintInput{name: name, format: syslogLine, attackPeriod: 140 * time.Millisecond}

	// The trailing slash makes the current build run as root, like the release: see prepareAgentUser.
	for i, programs := range []string{old, binDir + "/"} {
		l, err := lab.New()
		mustSucceed(t, err)
		t.Cleanup(func() { l.Close() })
		top, err := l.StandardTopology()
		mustSucceed(t, err)

		r := newRigOnHost(t, top, 0, l.Dir(), "")
		r.binDir = programs
		r.serveTCP(":587", func(c net.Conn) { c.Close() })
		mustSucceed(t, r.host.StartNXDomainResolver(t.Context(), netip.MustParseAddr("127.0.0.1")))
		in.rigs[i] = r
	}
	return in
}

// syslogLine returns a message of smtpd as a line with the current time.
func syslogLine(message string) []byte {
	stamp := time.Now().Format("2006-01-02T15:04:05.000000-07:00")
	return fmt.Appendf(nil, "%s mx1 postfix/smtpd[1000]: %s\n", stamp, message)
}

// write sends a message of smtpd to both agents.
func (in *footprintInput) write(message string) {
	b := in.format(message)
	for _, w := range in.writers {
		if _, err := w.Write(b); err != nil {
			in.rigs[0].t.Errorf("write to the %s input: %v", in.name, err)
		}
	}
}

// addSocket sends the lines to the datagram socket at path, as soon as that exists.
func (in *footprintInput) addSocket(path string) {
	r := in.rigs[0]
	r.eventually(path+" exists", func() bool {
		c, err := net.Dial("unixgram", path)
		if err == nil {
			r.t.Cleanup(func() { c.Close() })
			in.writers = append(in.writers, c)
		}
		return err == nil
	})
}

// startWithLog starts the agent with the given entry of the logs setting.
func (r *rig) startWithLog(log string) {
	r.writeConfig("logs: [{" + log + "}]\nown_domains: [example.org]\ntraps: [" + footprintTrap + "]\n")
	r.start()
}

// startFileInput starts two agents that each follow a log file.
func startFileInput(t *testing.T, old string) *footprintInput {
	in := newFootprintInput(t, "file", old)
	for _, r := range in.rigs {
		// The log has its own directory, because the agent would otherwise be woken by writes to its own files.
		path := filepath.Join(t.TempDir(), "mail.log")
		f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
		mustSucceed(t, err)
		t.Cleanup(func() { f.Close() })
		in.writers = append(in.writers, f)
		r.startWithLog("file: " + path)
	}
	in.write("connect from unknown[192.0.2.1]")
	return in
}

// startSyslogInput starts two agents that each listen on a syslog socket.
func startSyslogInput(t *testing.T, old string) *footprintInput {
	in := newFootprintInput(t, "syslog", old)
	for _, r := range in.rigs {
		mustSucceed(t, r.host.Sysctl("net/unix/max_dgram_qlen", "512")) // as systemd sets it
		r.startWithLog("syslog: \"unixgram:" + r.dir + "/log\"")
		in.addSocket(r.dir + "/log")
	}
	return in
}

// privateJournaldScript runs systemd-journald with empty directories and without rate limiting. It needs its own mount
// namespace, and prints "ready" when it has set that up.
const privateJournaldScript = `set -e
mount -t tmpfs run /run
mount -t tmpfs log /var/log
mkdir -p /run/systemd/journal /run/systemd/journald.conf.d
printf '%s\n' '[Journal]' Storage=volatile ReadKMsg=no Audit=no ForwardToSyslog=no RateLimitBurst=0 \
	>/run/systemd/journald.conf.d/test.conf
echo 0123456789abcdef0123456789abcdef >/run/machine-id
mount --bind /run/machine-id /etc/machine-id
echo ready
exec /lib/systemd/systemd-journald`

// startJournalInput starts a systemd-journald, and two agents that follow its journal.
func startJournalInput(t *testing.T, old string) *footprintInput {
	in := newFootprintInput(t, "journal", old)
	in.attackPeriod = 600 * time.Millisecond // journald announces new records up to 500 ms late

	journald := exec.Command("unshare", "--mount", "--propagation=private", "sh", "-c", privateJournaldScript)
	out, err := journald.StdoutPipe()
	mustSucceed(t, err)
	mustSucceed(t, journald.Start())
	t.Cleanup(func() {
		_ = journald.Process.Kill()
		_ = journald.Wait()
	})
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		t.Fatal("cannot create a mount namespace for systemd-journald")
	}

	pid := strconv.Itoa(journald.Process.Pid)
	in.addSocket("/proc/" + pid + "/root/run/systemd/journal/socket")
	// journalctl --unit also selects the records that root has logged about the unit.
	in.format = func(message string) []byte {
		const fields = "OBJECT_SYSTEMD_UNIT=postfix.service\nSYSLOG_IDENTIFIER=postfix/smtpd\nPRIORITY=6\n"
		return []byte(fields + "MESSAGE=" + message + "\n")
	}
	in.write("connect from unknown[192.0.2.1]")

	for _, r := range in.rigs {
		r.commandPrefix = []string{"nsenter", "--target=" + pid, "--mount", "--"}
		r.startWithLog("journal: postfix.service")
		t.Cleanup(r.kill) // release the mount namespace, which holds a copy of the rig's mounts
	}
	return in
}

// processUsage is the resource usage of a process and its descendants.
type processUsage struct {
	cpu        time.Duration
	wakeups    int // voluntary context switches
	residentKB int
}

// readUsage returns what a process and its descendants have used since they started.
func readUsage(pid int) (u processUsage) {
	dir := fmt.Sprintf("/proc/%d/", pid)
	u.residentKB = procNumber(dir+"status", "VmRSS:", 0)

	// The fields cutime and cstime cover the children that have exited, in units of 10 ms.
	const cutime, cstime = 13, 14 // indexes among the fields after the command name
	ticks := procNumber(dir+"stat", ") ", cutime) + procNumber(dir+"stat", ") ", cstime)
	u.cpu = time.Duration(ticks) * 10 * time.Millisecond

	threads, _ := filepath.Glob(dir + "task/*")
	for _, thread := range threads {
		u.cpu += time.Duration(procNumber(thread+"/schedstat", "", 0)) // nanoseconds on a CPU
		u.wakeups += procNumber(thread+"/status", "\nvoluntary_ctxt_switches:", 0)

		children, _ := os.ReadFile(thread + "/children")
		for field := range strings.FieldsSeq(string(children)) {
			childPID, _ := strconv.Atoi(field)
			child := readUsage(childPID)
			u.cpu += child.cpu
			u.wakeups += child.wakeups
			u.residentKB += child.residentKB
		}
	}
	return u
}

// procNumber returns the i-th field after label in a file of /proc, or 0 if the process has exited.
func procNumber(path, label string, i int) (n int) {
	b, _ := os.ReadFile(path)
	_, rest, _ := strings.Cut(string(b), label)
	if fields := strings.Fields(rest); i < len(fields) {
		n, _ = strconv.Atoi(fields[i])
	}
	return n
}
