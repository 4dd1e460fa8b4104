//go:build linux

package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// ctlPath is the path at which the packages install mxshieldctl.
const ctlPath = "/usr/bin/mxshieldctl"

// nobodyID is the user and group ID of an unprivileged user that has nothing to do with mxshield.
const nobodyID = "65534"

// The users and groups that scripts/package/common.sh creates.
const (
	packageUsers = `mxshield-agent:x:950:950::/nonexistent:/usr/sbin/nologin
mxshield-watch:x:953:953::/var/lib/mxshield-watch:/usr/sbin/nologin
`
	packageGroups = `mxshield-agent:x:950:
mxshield:x:951:mxshield-agent
mxshield-desk:x:952:mxshield-agent
mxshield-watch:x:953:mxshield-agent
`
)

// systemdMachine is a mail host that runs a real systemd.
type systemdMachine struct {
	*rig
	systemd *lab.Systemd
}

// bootMachine boots a machine on which the agent is set up as by `make install` and `systemctl enable`. The Postfix
// unit is a stub that runs scripts supplied by the test, but the journal and its trusted fields are real. The given
// config and units are added to the defaults.
func bootMachine(t *testing.T, config string, units map[string]string) *systemdMachine {
	t.Helper()
	all := map[string]string{"postfix@-.service": "[Service]\nType=oneshot\nExecStart=/bin/sh /run/say\n"}
	maps.Copy(all, units)
	options := lab.SystemdOptions{Units: all, Wants: slices.Sorted(maps.Keys(units))}
	return bootMachineWithOptions(t, "attach: native\nlogs: [{journal: postfix@-.service}]\n"+config, options)
}

// bootMachineWithOptions boots a machine with the agent and the additional units and files in o.
func bootMachineWithOptions(t *testing.T, config string, o lab.SystemdOptions) *systemdMachine {
	t.Helper()
	m := &systemdMachine{rig: newRigWithoutMTA(t, noLogConfig)}
	programs := map[string]string{
		"/usr/local/sbin/mxshield-agent": filepath.Join(binDir, "mxshield-agent"),
		ctlPath:                          filepath.Join(binDir, "mxshieldctl"),
	}
	maps.Copy(programs, o.Copy)

	units := packageUnits(t)
	maps.Copy(units, o.Units)

	files := map[string]string{
		"/etc/mxshield/mxshield.yaml": "metrics: \"" + metricsAddr.String() + "\"\n" + config,
	}
	maps.Copy(files, o.Files)

	// Add the package's users and groups to those in o.Files, or else to those of the root file system.
	for path, lines := range map[string]string{"/etc/passwd": packageUsers, "/etc/group": packageGroups} {
		if files[path] == "" {
			files[path] = readFile(t, filepath.Join("/", o.Root, path))
		}
		files[path] += lines
	}

	m.boot(lab.SystemdOptions{
		Units: units,
		Wants: append(slices.Clone(o.Wants), "mxshield-agent.service"),
		Files: files,
		Copy:  programs,
	})
	return m
}

// packageUnits returns the systemd units that `make install` installs for the agent, by name.
func packageUnits(t *testing.T) map[string]string {
	t.Helper()
	units := map[string]string{}
	for _, name := range []string{
		"mxshield-agent.service", "mxshield-hook.socket", "mxshield-hook@.service", "mxshield-watch@.service",
	} {
		units[name] = strings.ReplaceAll(readFile(t, "../package/systemd/"+name), "@PREFIX@", "/usr/local")
	}
	return units
}

// probeOverlayScript mounts an overlay of the machine's root below $1. That fails in some containers.
const probeOverlayScript = `
	mount -t tmpfs tmpfs "$1"
	cd "$1"
	mkdir upper work root
	mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work overlay root`

// boot starts systemd. If the test fails, the end of the journal is printed.
func (m *systemdMachine) boot(o lab.SystemdOptions) {
	t := m.t
	t.Helper()
	testenv.Require(t, testenv.Cgroups)
	if o.Root == "" {
		testenv.Require(t, testenv.Program("/lib/systemd/systemd"))
		err := exec.Command("unshare", "--mount", "sh", "-ec", probeOverlayScript, "sh", t.TempDir()).Run()
		testenv.Require(t, testenv.Feature("an overlay of the root file system", err))
	}

	var err error
	m.systemd, err = lab.StartSystemd(t.Context(), m.host, filepath.Join(m.dir, "systemd"), o)
	mustSucceed(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := m.systemd.Run("journalctl", "--no-pager", "-n", "60")
			t.Logf("the journal:\n%s", out)
		}
	})
}

// run runs a command on the machine, and returns its trimmed output. It ends the test if the command fails.
func (m *systemdMachine) run(args ...string) string {
	m.t.Helper()
	out, err := m.systemd.Run(args...)
	if err != nil {
		m.t.Fatal(err)
	}
	return strings.TrimSpace(string(out))
}

// expectFailure runs a command on the machine, and checks that it fails with a message that contains want.
func (m *systemdMachine) expectFailure(want string, args ...string) {
	m.t.Helper()
	out, err := m.systemd.Run(args...)
	if err == nil {
		m.t.Errorf("%s succeeded, want an error with %q:\n%s", args, want, out)
		return
	}
	expectContains(m.t, strings.Join(args, " "), err.Error(), want)
}

// appendToConfig appends a line to the agent's config, without reloading it.
func (m *systemdMachine) appendToConfig(line string) {
	m.t.Helper()
	m.run("sh", "-c", `printf '%s\n' "$1" >>/etc/mxshield/mxshield.yaml`, "sh", line)
}

// status returns the agent's status, and whether the agent has responded.
func (m *systemdMachine) status() (s control.Status, ok bool) {
	out, err := m.systemd.Run(ctlPath, "-o", "json", "status")
	if err == nil {
		err = json.Unmarshal(out, &s)
	}
	return s, err == nil
}

// awaitAgent waits until the machine's agent responds.
func (m *systemdMachine) awaitAgent() {
	m.t.Helper()
	m.eventually("the agent responds", func() bool {
		_, ok := m.status()
		return ok
	})
}

// isBlocked reports whether the agent responds, and shows a block of a.
func (m *systemdMachine) isBlocked(a netip.Addr) bool {
	out, err := m.systemd.Run(ctlPath, "-o", "json", "why", a.String())
	var w control.Why
	return err == nil && json.Unmarshal(out, &w) == nil && w.Decision.Drop
}

// rejectLogScript returns a shell script that logs 20 rejected recipients from a in Postfix's format. The logging
// process stays alive for another second and then until journald has caught up, because journald cannot determine the
// unit of a process that has already exited. Only root can wait for journald.
func rejectLogScript(a netip.Addr) string {
	line := fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <x'$i'@example.org>: "+
		"Recipient address rejected: User unknown in virtual mailbox table; "+
		"from=<s@example.com> to=<x'$i'@example.org> proto=ESMTP helo=<h>", a)
	const linger = "sleep 1; journalctl --sync 2>/dev/null"
	return "{ for i in $(seq 20); do echo '" + line + "'; done; " + linger + "; } | logger -p mail.info -t postfix/smtpd"
}

// setStubUnitScript saves a shell script as /run/say, which the stub units of mail servers run when they start.
func (m *systemdMachine) setStubUnitScript(script string) {
	m.t.Helper()
	m.run("sh", "-c", `printf '%s\n' "$1" >/run/say`, "sh", script)
}

// runAsPostfixUnit runs a shell script in the stub Postfix unit.
func (m *systemdMachine) runAsPostfixUnit(script string) {
	m.t.Helper()
	m.setStubUnitScript(script)
	m.run("systemctl", "start", "postfix@-.service")
}

// TestAgentLifecycleUnderSystemd runs the agent in the sandbox of its systemd unit, reading the journal. The agent is
// killed, reloaded, restarted and stopped, and blocks must stay in effect throughout.
func TestAgentLifecycleUnderSystemd(t *testing.T) {
	m := bootMachine(t, "", nil)
	m.eventually("the agent responds", func() bool {
		s, ok := m.status()
		return ok && len(s.Interfaces) == 1
	})
	if s, _ := m.status(); s.Interfaces[0].Mode != "native" {
		t.Errorf("the filter is attached in %s mode, want native", s.Interfaces[0].Mode)
	}

	// An attack in the journal leads to a block.
	attacker := netip.MustParseAddr("198.18.1.1")
	forged := netip.MustParseAddr("198.18.2.2")
	later := netip.MustParseAddr("198.18.3.3")
	m.runAsPostfixUnit(rejectLogScript(attacker))
	m.eventually("the attacker is blocked", func() bool { return m.isBlocked(attacker) })
	if !m.connectTimesOut(attacker, mxAddr) {
		t.Error("the attacker is blocked but not dropped")
	}

	m.eventually("Prometheus can scrape it", func() bool {
		metrics, err := m.scrapeMetrics()
		countsBlock := metrics["mxshield_blocks dictionary ipv4"] == 1
		return err == nil && countsBlock && metrics["process_resident_memory_bytes"] > 0
	})

	// An unprivileged user can log the same lines and set the untrusted journal fields, but those lines must be
	// ignored.
	m.run("setpriv", "--reuid="+nobodyID, "--regid="+nobodyID, "--clear-groups", "sh", "-c", rejectLogScript(forged))
	m.runAsPostfixUnit(rejectLogScript(later)) // follows the forged lines in the journal
	m.eventually("the next one is blocked", func() bool { return m.isBlocked(later) })
	if m.isBlocked(forged) {
		t.Error("the lines of an ordinary user caused a block")
	}

	// The sandbox permits a backup, also to a directory that the agent cannot access.
	const archive = "/run/state.tar.gz"
	m.run(ctlPath, "backup", archive)
	if files := m.run("tar", "-tzf", archive); !strings.Contains(files, "mxshield/state.db") {
		t.Errorf("the backup has the files %q, want the state file", files)
	}

	// The agent is killed.
	first := m.unitProperty("MainPID")
	m.run("systemctl", "kill", "-s", "KILL", "mxshield-agent")
	if !m.connectTimesOut(attacker, mxAddr) {
		t.Error("the block ended when the agent was killed")
	}
	m.eventually("systemd started another agent", func() bool {
		pid := m.unitProperty("MainPID")
		_, ok := m.status()
		return ok && pid != first && pid != "0"
	})
	if !m.isBlocked(attacker) {
		t.Error("the new agent did not restore the block")
	}

	// The config changes.
	m.appendToConfig("allow: [198.18.9.0/24]")
	m.run("systemctl", "reload", "mxshield-agent")
	m.eventually("the new allowlist entry is applied", func() bool {
		return strings.Contains(m.run(ctlPath, "allow", "list"), "198.18.9.0/24")
	})

	m.run("systemctl", "restart", "mxshield-agent")
	m.awaitAgent()
	m.testBrokenConfig(attacker)

	// The block outlasts the agent, until off --purge.
	m.run("systemctl", "stop", "mxshield-agent")
	if result := m.unitProperty("Result"); result != "success" {
		t.Errorf("the result of the stopped unit is %s, want success", result)
	}
	if !m.connectTimesOut(attacker, mxAddr) {
		t.Error("stopping the agent ended the block")
	}

	m.run(ctlPath, "off", "--purge")
	if m.connectTimesOut(attacker, mxAddr) {
		t.Error("the attacker is still dropped after off --purge")
	}
}

// testBrokenConfig introduces a syntax error into the config. A reload must fail immediately, and after a restart the
// agent must continue with the last valid config.
func (m *systemdMachine) testBrokenConfig(attacker netip.Addr) {
	m.t.Helper()
	m.run("cp", "/etc/mxshield/mxshield.yaml", "/run/good.yaml")
	const unclosedBrace = "block: {for: 5h"
	m.appendToConfig(unclosedBrace + "\nallow: [198.18.8.0/24]")

	if _, err := m.systemd.Run("systemctl", "reload", "mxshield-agent"); err == nil {
		m.t.Error("reloading an invalid config succeeded, want an error")
	}
	m.eventually("the journal names the invalid line", func() bool {
		journal := m.run("journalctl", "--no-pager", "-n", "20", "-u", "mxshield-agent")
		return strings.Contains(journal, "mxshield.yaml, line")
	})

	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the agent runs with the last config that worked", func() bool {
		s, ok := m.status()
		warns := strings.Contains(strings.Join(s.Warnings, " "), "THE CONFIG IS INVALID")
		readsJournal := len(s.Inputs) == 1 && s.Inputs[0].ID == "journal:postfix@-.service"
		return ok && warns && readsJournal
	})

	// The allowlist also has the entry from the invalid config.
	expectContains(m.t, "allow list", m.run(ctlPath, "allow", "list"), "198.18.9.0/24", "198.18.8.0/24")
	if !m.isBlocked(attacker) {
		m.t.Error("the block was lost with the invalid config")
	}

	// The operator restores the config.
	m.run("cp", "/run/good.yaml", "/etc/mxshield/mxshield.yaml")
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the config warning is cleared", func() bool {
		s, ok := m.status()
		return ok && !strings.Contains(strings.Join(s.Warnings, " "), "CONFIG")
	})
}
