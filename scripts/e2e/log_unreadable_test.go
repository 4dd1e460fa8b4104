//go:build linux

package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// restrictAgentScript hides /home as ProtectHome=yes does, and runs its arguments with a limit of 200 open files.
const restrictAgentScript = `mount -t tmpfs none /home && exec prlimit --nofile=200:200 "$@"`

// TestUnreadableLogsRaiseWarnings configures a missing log, a log that the systemd sandbox hides, and more files than
// the agent can follow. Each must raise a warning with a hint in status, in the metrics, and in the check command,
// which also works before the agent runs. An attacker in a readable log must still be dropped.
func TestUnreadableLogsRaiseWarnings(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, "")

	r.commandPrefix = []string{"unshare", "-m", "sh", "-c", restrictAgentScript, "sh"}

	// The attacker is in the newest of too many logs. The agent uses at most half of its 200 files for logs.
	const files = 150
	logs := filepath.Join(r.dir, "logs")
	mustSucceed(t, os.Mkdir(logs, 0o755))
	attacker := netip.MustParseAddr("198.18.1.1")
	for i := range files {
		path := filepath.Join(logs, fmt.Sprintf("mail%03d.log", i))
		writeRejects(t, path, netip.MustParseAddr("198.18.9.9"), 1)
		if i > 0 {
			old := time.Now().Add(-time.Hour)
			mustSucceed(t, os.Chtimes(path, old, old))
		}
	}
	writeRejects(t, filepath.Join(logs, "mail000.log"), attacker, 20)

	missing := filepath.Join(r.dir, "mial.log")
	r.writeConfig(fmt.Sprintf("metrics: %q\nlogs: [{file: %s}, {file: /home/mail/mail.log}, {file: %s/mail*.log}]\n",
		metricsAddr, missing, logs))

	// The check command is not subject to the file limit, so without an agent it reports only the other two problems.
	out, code := r.runAgentCheck()
	if code != 0 {
		t.Errorf("check exited with code %d, want 0", code)
	}
	expectContains(t, "check", out, missing+": no such file", "ProtectHome=read-only")

	// The running agent reports all three, in status, in check and in the metrics.
	wanted := []struct{ what, hint string }{
		{missing, "run `mxshield-agent check` to list the available logs"},
		{"/home/mail/mail.log", "ProtectHome=read-only"},
		{"the pattern matches too many files", "narrow the pattern"},
	}
	r.start()
	for _, w := range wanted {
		r.awaitWarning(w.what, w.hint)
	}
	out, _ = r.runAgentCheck()
	_, warnings, _ := strings.Cut(out, "WARNING: file:")
	for _, w := range wanted {
		if !containsAll(warnings, w.what, w.hint) {
			t.Errorf("check does not print the agent's warning %+v:\n%s", w, out)
		}
	}
	r.eventually("the metrics count the warnings", func() bool {
		metrics, err := r.scrapeMetrics()
		return err == nil && metrics["mxshield_warnings"] >= float64(len(wanted))
	})

	// The readable log still has its effect.
	r.awaitBlock(attacker)
	if !r.connectTimesOut(attacker, mxAddr) {
		t.Error("the attacker is not dropped")
	}
	if r.connectTimesOut(netip.MustParseAddr("198.18.1.2"), mxAddr) {
		t.Error("a legitimate client is dropped")
	}

	// The missing log appears.
	writeRejects(t, missing, attacker, 1)
	r.eventually("the warning about the missing log is cleared", func() bool {
		return !strings.Contains(r.warnings(), missing)
	})
}

// TestWarnsWhenSyslogStopsForwarding checks that the agent warns when clients keep connecting to the MTA but syslog
// forwards no log lines.
func TestWarnsWhenSyslogStopsForwarding(t *testing.T) {
	testenv.Require(t, testenv.Long)
	r := newRigWithoutMTA(t, "")
	path := filepath.Join(r.dir, "log")
	r.writeConfig(fmt.Sprintf("metrics: %q\nlogs: [{syslog: \"unixgram:%s\"}]\n", metricsAddr, path))
	r.start()
	r.serveTCP("0.0.0.0:25", func(c net.Conn) { // a mail server that keeps its sessions open and logs nothing
		defer c.Close()
		_, _ = c.Read(make([]byte, 100))
		time.Sleep(waitTimeout)
	})

	startTime := time.Now()
	warned := func() bool {
		metrics, err := r.scrapeMetrics()
		return r.hasSilentLogWarning() && err == nil && metrics["mxshield_warnings"] > 0
	}

	// A new client connects every two seconds.
	sources := lab.Sources(lab.Attack4, 200)
	for i := 0; !warned(); i++ {
		if time.Since(startTime) > 2*time.Minute {
			t.Fatal("status has no warning after two minutes")
		}
		c, err := r.topology.Net.Dial(t.Context(), sources[i%len(sources)], mxAddr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		fmt.Fprint(c, "EHLO x\r\n")
		time.Sleep(2 * time.Second)
	}

	// The log must have been silent for about a minute.
	if d := time.Since(startTime); d < 55*time.Second {
		t.Errorf("the agent warned after %s, want it to wait at least 55s", d)
	}
	expectContains(t, "the agent's log", readFile(t, r.agentLogPath), silentLogWarning)
}
