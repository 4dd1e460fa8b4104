//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// This file has a mail host on which Postfix logs through journald and rsyslog, with their default rate limits.

// A logRouting is the way in which a distribution passes Postfix's lines to the mail log file.
type logRouting struct {
	name    string
	kind    lab.Kind
	mailLog string
	files   map[string]string // replace or add to Debian's files
	setup   string            // shell script that runs before Postfix starts
}

var (
	// On Debian, journald forwards each line to rsyslog, which also has a socket in Postfix's chroot.
	debian12Routing = logRouting{name: "Debian 12", kind: lab.KindDebian12Rsyslog, mailLog: "/var/log/mail.log"}
	debian13Routing = logRouting{name: "Debian 13", kind: lab.KindDebian13Rsyslog, mailLog: "/var/log/mail.log"}

	// On RHEL, rsyslog reads the journal, and Postfix has no chroot. The programs are still Debian's.
	rhelRouting = logRouting{
		name:    "RHEL",
		kind:    lab.KindDebian12Rsyslog,
		mailLog: "/var/log/maillog",
		files: map[string]string{
			"/etc/rsyslog.conf":           imjournalConfig,
			"/etc/rsyslog.d/postfix.conf": "",
			"/etc/systemd/journald.conf":  "[Journal]\nForwardToSyslog=no\nStorage=volatile\n",
		},
		setup: "postconf -F '*/*/chroot = n'",
	}

	logRoutings = []logRouting{rhelRouting, debian12Routing, debian13Routing}
)

// imjournalConfig leaves imjournal's limit at its default of 20,000 lines in ten minutes.
const imjournalConfig = `global(workDirectory="/var/spool/rsyslog")
module(load="builtin:omfile" Template="RSYSLOG_TraditionalFileFormat")
module(load="imuxsock" SysSock.Use="off")
module(load="imjournal" UsePid="system" StateFile="imjournal.state")
include(file="/etc/rsyslog.d/*.conf" mode="optional")
*.info;mail.none /var/log/messages
mail.* -/var/log/maillog
`

const (
	installedAgentPath = "/usr/local/sbin/mxshield-agent"

	mailJournalID = "journal:mail"
	stockDomain   = "mx1.example.org" // the domain for which Debian's Postfix accepts mail

	// gapDetectionLimit is the time within which the agent must report that a log lacks lines.
	gapDetectionLimit = 2 * time.Minute
)

// A loggingHost is a machine with Postfix, journald and rsyslog.
type loggingHost struct {
	*systemdMachine
	mailLog string
}

// forEachRouting runs a subtest for each routing. All but the one named short are long tests.
func forEachRouting(t *testing.T, short string, test func(*testing.T, logRouting)) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	for _, routing := range logRoutings {
		t.Run(routing.name, func(t *testing.T) {
			if routing.name != short {
				testenv.Require(t, testenv.Long)
			}
			test(t, routing)
		})
	}
}

// bootLoggingHost boots a host on which the agent is installed without a config, and not started.
func bootLoggingHost(t *testing.T, routing logRouting) *loggingHost {
	t.Helper()
	root := requireRootFS(t, routing.kind)
	m := &systemdMachine{rig: newRigWithoutMTA(t, noLogConfig)}

	options := lab.SystemdOptions{
		Root:  root,
		Units: packageUnits(t),
		Files: routing.files,
		Copy: map[string]string{
			ctlPath:            filepath.Join(binDir, "mxshieldctl"),
			installedAgentPath: filepath.Join(binDir, "mxshield-agent"),
		},
	}
	mustSucceed(t, m.host.Sysctl("net/unix/max_dgram_qlen", "512")) // as systemd does if /proc/sys is writable
	m.boot(options)

	m.run("sed", "-i", "/imklog/d", "/etc/rsyslog.conf") // it would consume the kernel messages of the real machine
	// The lab hides /etc/systemd/system, where rsyslog's package has created the alias that syslog.socket needs.
	m.run("systemctl", "enable", "--now", "rsyslog")
	m.run("sh", "-ec", `printf %s "$1" >>/etc/passwd; printf %s "$2" >>/etc/group`, "sh", packageUsers, packageGroups)
	m.run("sh", "-ec", routing.setup)
	m.run("systemctl", "start", "postfix")
	m.awaitListener(mxAddr)

	h := &loggingHost{systemdMachine: m, mailLog: routing.mailLog}
	h.eventually("rsyslog writes Postfix's lines", func() bool { return h.countInFile("connect from") > 0 })
	return h
}

// restartAgent starts or restarts the agent, and waits until it follows only the given input.
func (h *loggingHost) restartAgent(input string) {
	h.t.Helper()
	h.run("systemctl", "restart", "mxshield-agent")
	h.awaitOnlyInput(input)
}

func (h *loggingHost) awaitOnlyInput(id string) {
	h.t.Helper()
	h.eventually("the agent follows only "+id, func() bool {
		s, _ := h.status()
		return len(s.Inputs) == 1 && s.Inputs[0].ID == id && s.Inputs[0].State == "following"
	})
}

// countInFile returns the number of lines in the mail log file that contain text.
func (h *loggingHost) countInFile(text string) int {
	out, _ := h.systemd.Run("grep", "-cF", text, h.mailLog) // grep fails if the count is 0
	n, _ := strconv.Atoi(strings.TrimSpace(string(out)))
	return n
}

// guess tries up to n nonexistent recipients, five in a session and a session each second. It returns the number of
// rejections.
func (h *loggingHost) guess(from netip.Addr, n int) int {
	options := lab.DictionaryOptions{Talk: shortTimeouts, Domain: stockDomain, Recipients: n, Pause: time.Second}
	return h.runDictionaryAttack(from, mxAddr, options).Rejected
}

// runBots runs one session from each source, with the given number of nonexistent recipients. It returns the number of
// lines that Postfix logs for them.
func (h *loggingHost) runBots(sources []netip.Addr, recipients int) (lines int) {
	const parallel = 8
	options := lab.DictionaryOptions{Domain: stockDomain, Recipients: recipients, PerSession: recipients}
	session := func(ctx context.Context, from netip.Addr) lab.Result {
		return lab.RunDictionaryAttack(ctx, h.topology.Net, from, mxAddr, options)
	}
	sum := lab.SumResults(lab.RunClients(h.t.Context(), sources, parallel, session))
	return 2*sum.Sessions + sum.Rejected
}

// flood runs 3,000 bot sessions, whose lines exceed the limit of imjournal.
func (h *loggingHost) flood() {
	h.t.Helper()
	start := time.Now()
	lines := h.runBots(lab.Sources(botNetwork, 3000), 5)
	h.t.Logf("the flood logged %d lines in %s", lines, time.Since(start).Round(time.Second))
	if lines <= 20_000 {
		h.t.Fatalf("the flood logged %d lines, want more than 20,000", lines)
	}
}

// deliver sends a legitimate message.
func (h *loggingHost) deliver() {
	h.t.Helper()
	options := lab.LegitimateOptions{Talk: longTimeouts, To: []string{"root@" + stockDomain}}
	h.mustDeliver(lab.Legitimate4, mxAddr, options)
}

// runAsNobody runs a shell script as an unprivileged user.
func (h *loggingHost) runAsNobody(script string) {
	h.t.Helper()
	h.run("setpriv", "--reuid="+nobodyID, "--regid="+nobodyID, "--clear-groups", "sh", "-c", script)
}

// countedGuesses returns the number of nonexistent recipients that the agent has counted for a client.
func (h *loggingHost) countedGuesses(client netip.Addr) int {
	h.t.Helper()
	var w control.Why
	mustSucceed(h.t, json.Unmarshal([]byte(h.run(ctlPath, "-o", "json", "why", client.String())), &w))
	return int(eventCount(w, "unknown_recipient"))
}

// warningsExceptDNS returns the agent's warnings, except that the lab has no DNS server.
func (h *loggingHost) warningsExceptDNS() string {
	h.t.Helper()
	s, ok := h.status()
	if !ok {
		h.t.Fatal("the agent does not respond")
	}
	isAboutDNS := func(warning string) bool { return strings.HasPrefix(warning, "no DNS resolver is responding") }
	return strings.Join(slices.DeleteFunc(s.Warnings, isAboutDNS), "\n")
}

// awaitGapWarning waits for a warning that contains text, and checks that status --check fails with it.
func (h *loggingHost) awaitGapWarning(text string) {
	h.t.Helper()
	start := time.Now()
	for !strings.Contains(h.warningsExceptDNS(), text) {
		if time.Since(start) > gapDetectionLimit {
			h.t.Fatalf("the warnings after %s are %q, want one with %q", gapDetectionLimit, h.warningsExceptDNS(), text)
		}
		time.Sleep(2 * time.Second)
		h.awaitListener(mxAddr) // journald reports dropped lines only with the next one that it keeps
	}
	h.t.Logf("after %s: %s", time.Since(start).Round(time.Second), h.warningsExceptDNS())

	out, err := h.systemd.Run(ctlPath, "status", "--check")
	if err == nil {
		h.t.Errorf("status --check succeeded, want a failure:\n%s", out)
	}
}

// expectNoGapWarning delivers mail for as long as the agent may take to report a gap, and checks that it has no
// warning.
func (h *loggingHost) expectNoGapWarning() {
	h.t.Helper()
	for start := time.Now(); time.Since(start) < gapDetectionLimit; time.Sleep(5 * time.Second) {
		h.deliver()
		if warnings := h.warningsExceptDNS(); warnings != "" {
			h.t.Fatalf("the agent warns %q, want no warning", warnings)
		}
	}
}
