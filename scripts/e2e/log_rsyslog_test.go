//go:build linux

package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// rsyslogForwarding is an rsyslog config that forwards the mail log from the socket "in" to the socket "log".
const rsyslogForwarding = `module(load="imuxsock" SysSock.Use="off")
input(type="imuxsock" Socket="/var/log/in")
module(load="omuxsock")
$OMUxSockSocket /var/log/log
mail.* :omuxsock:;RSYSLOG_FileFormat
`

// rejectsPerSource is the number of lines that logToRsyslog sends for each source, too few for a block.
const rejectsPerSource = 7

// TestRsyslogForwardingSurvivesRestarts has a real rsyslogd forward the mail log as the manual describes, and restarts
// each side. rsyslogd discards lines that are logged while the agent is down, regardless of its queue settings. No line
// may be counted twice.
func TestRsyslogForwardingSurvivesRestarts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, "")
	root := requireRootFS(t, lab.KindDovecot)
	dir := filepath.Join(r.dir, "syslog")
	mustSucceed(t, os.Mkdir(dir, 0o755))
	mustSucceed(t, os.Chown(dir, agentUID, agentUID))
	mustSucceed(t, os.WriteFile(filepath.Join(dir, "conf"), []byte(rsyslogForwarding), 0o644))
	r.writeConfig(fmt.Sprintf("logs: [{syslog: \"unixgram:%s/log\"}]\n", dir))

	// Each phase of the test has its own sources.
	sources := lab.Sources(lab.Attack4, 30)
	beforeRestarts := sources[:10]
	whileAgentIsDown := sources[10:15]
	afterAgentRestart := sources[15:20]
	afterRsyslogRestart := sources[20:]

	count := func(a netip.Addr) uint32 { return eventCount(r.why(a), "unknown_recipient") }
	expectCounted := func(sources []netip.Addr) {
		t.Helper()
		for _, a := range sources {
			r.eventually(a.String()+" is known", func() bool { return count(a) >= rejectsPerSource })
			if n := count(a); n != rejectsPerSource {
				t.Errorf("%s has %d events, want %d", a, n, rejectsPerSource)
			}
		}
	}

	// The agent binds its socket after it has begun to answer requests, and rsyslog discards what it cannot send.
	startAgent := func() {
		t.Helper()
		r.start()
		r.eventually("the agent listens", func() bool {
			inputs := r.status().Inputs
			return len(inputs) == 1 && inputs[0].State == "following"
		})
	}

	startAgent()
	stopRsyslog := r.startForwardingRsyslog(root, dir)
	logToRsyslog(t, dir, beforeRestarts)
	expectCounted(beforeRestarts)

	// The agent restarts.
	r.mustStop()
	logToRsyslog(t, dir, whileAgentIsDown)
	startAgent()
	logToRsyslog(t, dir, afterAgentRestart)
	expectCounted(afterAgentRestart)

	// rsyslogd restarts.
	stopRsyslog()
	r.startForwardingRsyslog(root, dir)
	logToRsyslog(t, dir, afterRsyslogRestart)
	expectCounted(slices.Concat(beforeRestarts, afterAgentRestart, afterRsyslogRestart))

	// The lines that were logged while the agent was down may be lost, but not duplicated.
	for _, a := range whileAgentIsDown {
		if n := count(a); n > rejectsPerSource {
			t.Errorf("%s has %d events, want at most %d", a, n, rejectsPerSource)
		}
	}

	// The second agent has read the lines since its start, and trusts all of them.
	inputs := r.status().Inputs
	if len(inputs) != 1 || inputs[0].State != "following" {
		t.Fatalf("inputs are %+v, want one that is followed", inputs)
	}
	wantLines := (len(afterAgentRestart) + len(afterRsyslogRestart)) * rejectsPerSource
	if got := int(inputs[0].Lines); got < wantLines {
		t.Errorf("the input has %d lines, want at least %d", got, wantLines)
	}
	if got := inputs[0].Untrusted; got != 0 {
		t.Errorf("the input has %d untrusted lines, want none", got)
	}
}

// runRsyslogScript mounts $2 at /var/log of the root file system $1, and runs its rsyslogd in the foreground.
const runRsyslogScript = `mount --bind "$2" "$1/var/log" && ` +
	`exec chroot "$1" /usr/sbin/rsyslogd -n -f /var/log/conf -i /var/log/pid`

// startForwardingRsyslog runs the rsyslogd of a root file system, with dir as its /var/log, and waits until it listens.
func (r *rig) startForwardingRsyslog(root, dir string) (stop func()) {
	r.t.Helper()

	// Pdeathsig fires when the thread that started the child exits. The lock keeps parallel tests off that thread, because
	// some of them end the thread that they run on.
	runtime.LockOSThread()
	r.t.Cleanup(runtime.UnlockOSThread)

	cmd := exec.Command("unshare", "-m", "sh", "-c", runRsyslogScript, "rsyslog", root, dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	mustSucceed(r.t, cmd.Start())
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	})
	r.t.Cleanup(stop)

	r.eventually("rsyslogd listens", func() bool {
		conn, err := net.Dial("unixgram", filepath.Join(dir, "in"))
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
	return stop
}

// logToRsyslog sends rejections of each source to the rsyslogd that listens in dir.
func logToRsyslog(t *testing.T, dir string, sources []netip.Addr) {
	t.Helper()
	conn, err := net.Dial("unixgram", filepath.Join(dir, "in"))
	mustSucceed(t, err)
	defer conn.Close()

	for i := range rejectsPerSource {
		for _, a := range sources {
			message := rejectMessage(a, fmt.Sprintf("x%d@example.org", i))
			// <22> is the syslog priority mail.info.
			_, err := fmt.Fprintf(conn, "<22>%s postfix/smtpd[7]: %s", time.Now().Format(time.Stamp), message)
			mustSucceed(t, err)
		}
	}
}
