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
)

// TestLogsNotRead: a log that does not exist, one that the agent's unit may not see, and more files than can be followed: each is a
// warning with its cure, in status, in the metrics, and in check before any agent runs. An attacker in a log that is read is dropped all the same.
func TestLogsNotRead(t *testing.T) {
	r := bareRig(t, "")
	const files = 150
	// Half of the files that the agent may open are logs, and of /home it sees what a unit with ProtectHome=yes does.
	r.wrap = []string{"unshare", "-m", "sh", "-c", `mount -t tmpfs none /home && exec prlimit --nofile=200:200 "$@"`, "sh"}
	logs := filepath.Join(r.dir, "logs")
	if err := os.Mkdir(logs, 0o755); err != nil {
		t.Fatal(err)
	}
	attacker := netip.MustParseAddr("198.18.1.1")
	for i := range files {
		path := filepath.Join(logs, fmt.Sprintf("mail%03d.log", i))
		writeRejects(t, path, netip.MustParseAddr("198.18.9.9"), 1)
		if old := time.Now().Add(-time.Hour); i > 0 {
			if err := os.Chtimes(path, old, old); err != nil {
				t.Fatal(err)
			}
		}
	}
	writeRejects(t, filepath.Join(logs, "mail000.log"), attacker, 20)
	missing := filepath.Join(r.dir, "mial.log")
	r.configure(fmt.Sprintf("metrics: %q\nlogs: [{file: %s}, {file: /home/mail/mail.log}, {file: %s/mail*.log}]\n", metricsAt, missing, logs))

	wanted := []struct{ what, cure string }{
		{missing, "`mxshield-agent check` shows what there is"},
		{"/home/mail/mail.log", "ProtectHome=read-only"},
		{"more files match than", "narrow the pattern"},
	}
	out, code := r.check()
	if code != 0 {
		t.Errorf("check: exit %d", code)
	}
	for _, w := range []string{missing + ": no such file", "ProtectHome=read-only"} { // this process may open enough files
		if !strings.Contains(out, w) {
			t.Errorf("check does not say %q:\n%s", w, out)
		}
	}
	r.start()
	for _, w := range wanted {
		r.warned(w.what, w.cure)
	}
	out, _ = r.check()
	for _, w := range wanted {
		if _, said, _ := strings.Cut(out, "WARNING: file:"); !strings.Contains(said, w.what) || !strings.Contains(said, w.cure) {
			t.Errorf("check does not say what the agent warns of: %+v\n%s", w, out)
		}
	}
	r.eventually("the metrics count the warnings", func() bool {
		have, err := r.scrape()
		return err == nil && have["mxshield_warnings"] >= float64(len(wanted))
	})
	r.awaitBlock(attacker)
	if !r.timesOut(attacker, mx) {
		t.Error("the attacker comes through")
	}
	if r.timesOut(netip.MustParseAddr("198.18.1.2"), mx) {
		t.Error("a friend does not come through")
	}
	writeRejects(t, missing, attacker, 1)
	r.eventually("a log that has come is no reason to warn", func() bool { return !strings.Contains(strings.Join(r.status().Warnings, "\n"), missing) })
}

// TestSyslogStops: syslog no longer hands the log over, and attackers go on talking to the mail server.
func TestSyslogStops(t *testing.T) {
	if os.Getenv("MXSHIELD_TEST_LONG") == "" {
		t.Skip("skipped: it takes six minutes; MXSHIELD_TEST_LONG=1 runs it, and agent.TestLogStops does the same by another clock")
	}
	r := bareRig(t, "")
	path := filepath.Join(r.dir, "log")
	r.configure(fmt.Sprintf("metrics: %q\nlogs: [{syslog: \"unixgram:%s\"}]\n", metricsAt, path))
	r.start()
	r.serveAt("0.0.0.0:25", func(c net.Conn) {
		defer c.Close()
		_, _ = c.Read(make([]byte, 100))
		time.Sleep(patience)
	})
	began := time.Now()
	said := func() bool {
		have, err := r.scrape()
		return strings.Contains(strings.Join(r.status().Warnings, "\n"), "no log has told of any") && err == nil && have["mxshield_warnings"] > 0
	}
	sources := lab.Sources(lab.Attack4, 200)
	for i := 0; !said(); i++ {
		if time.Since(began) > 8*time.Minute {
			t.Fatal("status says nothing")
		}
		c, err := r.top.Net.Dial(t.Context(), sources[i%len(sources)], mx)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		fmt.Fprint(c, "EHLO x\r\n")
		time.Sleep(2 * time.Second)
	}
	if d := time.Since(began); d < 5*time.Minute {
		t.Errorf("warned after %s: a mail server may be quiet for a moment", d)
	}
	if b, err := os.ReadFile(r.log); err != nil || !strings.Contains(string(b), "no log has told of any") {
		t.Errorf("the agent's log does not say it: %v", err)
	}
}
