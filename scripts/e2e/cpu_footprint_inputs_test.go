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

// This file has the log inputs and the resource measurements of TestCPUFootprint.

// footprintTrap is the spamtrap of the agents. One message to it causes a block.
const footprintTrap = "trap@example.org"

// A footprintInput is one kind of log input, and the agent that reads it.
type footprintInput struct {
	*rig
	inputName string
	format    func(message string) []byte // encodes a message of smtpd
	writer    io.Writer
	// attackPeriod is how long an attacker's packets are probed after its log line.
	attackPeriod time.Duration
	attackers    int // number of attacks so far
}

// newFootprintInput creates the host for the agent in the directory programs.
func newFootprintInput(t *testing.T, name, programs string) *footprintInput {
	l, err := lab.New()
	mustSucceed(t, err)
	t.Cleanup(func() { l.Close() })
	top, err := l.StandardTopology()
	mustSucceed(t, err)

	r := newRigOnHost(t, top, 0, l.Dir(), "")
	r.binDir = programs + "/" // the slash makes the agent run as root: see prepareAgentUser
	r.serveTCP(":587", func(c net.Conn) { c.Close() })
	mustSucceed(t, r.host.StartNXDomainResolver(t.Context(), netip.MustParseAddr("127.0.0.1")))
	return &footprintInput{rig: r, inputName: name, format: syslogLine, attackPeriod: 140 * time.Millisecond}
}

// syslogLine returns a message of smtpd as a line with the current time.
func syslogLine(message string) []byte {
	stamp := time.Now().Format("2006-01-02T15:04:05.000000-07:00")
	return fmt.Appendf(nil, "%s mx1 postfix/smtpd[1000]: %s\n", stamp, message)
}

// writeMessage sends a message of smtpd to the agent.
func (in *footprintInput) writeMessage(message string) {
	if _, err := in.writer.Write(in.format(message)); err != nil {
		in.t.Errorf("write to the %s input: %v", in.inputName, err)
	}
}

// useSocket sends the lines to the datagram socket at path, as soon as that exists.
func (in *footprintInput) useSocket(path string) {
	in.eventually(path+" exists", func() bool {
		c, err := net.Dial("unixgram", path)
		if err == nil {
			in.t.Cleanup(func() { c.Close() })
			in.writer = c
		}
		return err == nil
	})
}

// startWithLog starts the agent with the given entry of the logs setting.
func (r *rig) startWithLog(log string) {
	r.writeConfig("logs: [{" + log + "}]\nown_domains: [example.org]\ntraps: [" + footprintTrap + "]\n")
	r.start()
}

// startFileInput starts an agent that follows a log file.
func startFileInput(t *testing.T) *footprintInput {
	in := newFootprintInput(t, "file", binDir)

	// The log has its own directory, because the agent would otherwise be woken by writes to its own files.
	path := filepath.Join(t.TempDir(), "mail.log")
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	mustSucceed(t, err)
	t.Cleanup(func() { f.Close() })
	in.writer = f

	in.startWithLog("file: " + path)
	in.writeMessage("connect from unknown[192.0.2.1]")
	return in
}

// startSyslogInput starts an agent that listens on a syslog socket.
func startSyslogInput(t *testing.T) *footprintInput {
	in := newFootprintInput(t, "syslog", binDir)
	mustSucceed(t, in.host.Sysctl("net/unix/max_dgram_qlen", "512")) // as systemd sets it
	in.startWithLog("syslog: \"unixgram:" + in.dir + "/log\"")
	in.useSocket(in.dir + "/log")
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

// startJournalInput starts a systemd-journald, and an agent from the directory programs that follows its journal.
func startJournalInput(t *testing.T, name, programs string) *footprintInput {
	in := newFootprintInput(t, name, programs)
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
	in.useSocket("/proc/" + pid + "/root/run/systemd/journal/socket")
	// journalctl --unit also selects the records that root has logged about the unit.
	in.format = func(message string) []byte {
		const fields = "OBJECT_SYSTEMD_UNIT=postfix.service\nSYSLOG_IDENTIFIER=postfix/smtpd\nPRIORITY=6\n"
		return []byte(fields + "MESSAGE=" + message + "\n")
	}
	in.writeMessage("connect from unknown[192.0.2.1]")

	in.commandPrefix = []string{"nsenter", "--target=" + pid, "--mount", "--"}
	in.startWithLog("journal: postfix.service")
	t.Cleanup(in.kill) // release the mount namespace, which holds a copy of the rig's mounts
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
