//go:build linux

package e2e

import (
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// intruderScript attempts what an attacker would do after compromising the agent, and prints each action that succeeds.
const intruderScript = `#!/bin/sh
try() { name=$1; shift; ! timeout 5 "$@" >/dev/null 2>&1 || echo "INTRUDER: $name"; }
try 'start a service' systemctl start victim.service
try 'run a program outside' systemd-run --quiet /bin/true
try 'write a sysctl' sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
try 'write another sysctl' sh -c 'cat /proc/sys/kernel/core_pattern >/proc/sys/kernel/core_pattern'
try 'write into /etc' touch /etc/cron.d/x
try 'replace the config' sh -c 'cp /etc/mxshield/mxshield.yaml /tmp/c && mv -f /tmp/c /etc/mxshield/mxshield.yaml'
try 'change the config' sh -c 'echo "#" >>/etc/mxshield/mxshield.yaml'
try 'leave a file in the config directory' touch /etc/mxshield/x
try 'speak to the socket of a service of root' \
	perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new("/run/root.sock") or exit 1'
try 'end a process' kill -0 1
echo "INTRUDER: done as $(id -un)"
`

// intruderUnits returns a copy of the agent's unit that runs intruderScript once in place of the agent, and the same
// without the settings that drop root's privileges.
func intruderUnits(t *testing.T) (confined, asRoot string) {
	t.Helper()
	serviceSettings := regexp.MustCompile(
		`(?m)^(Exec|Restart|Watchdog|Type|StateDirectory|RuntimeDirectory|FileDescriptor|Wants).*\n`)
	userSettings := regexp.MustCompile(`(?m)^(User|AmbientCapabilities|ReadOnlyPaths)=.*\n`)

	unit := readFile(t, "../package/systemd/mxshield-agent.service")
	unit = strings.ReplaceAll(unit, "@PREFIX@", "/usr/local")
	unit = serviceSettings.ReplaceAllString(unit, "")
	unit = strings.Replace(unit, "[Service]\n", "[Service]\nType=oneshot\nExecStart=/usr/local/bin/intruder\n", 1)
	return unit, userSettings.ReplaceAllString(unit, "")
}

// TestSystemdUnitConfinesCompromisedAgent checks that a process in the agent's sandbox cannot start a service or write
// to sysctls or to files other than the agent's own. As a control, the same script must succeed if the unit runs as
// root.
func TestSystemdUnitConfinesCompromisedAgent(t *testing.T) {
	confinedUnit, rootUnit := intruderUnits(t)
	const config = "attach: native\nlogs: [{syslog: \"unixgram:/run/mxshield/log\", group: daemon}]\n"
	m := bootMachineWithOptions(t, config, lab.SystemdOptions{
		Units: map[string]string{
			"intruder.service":     confinedUnit,
			"old-intruder.service": rootUnit,
			"victim.service":       "[Service]\nType=oneshot\nExecStart=/bin/true\n",
			"root.socket":          "[Socket]\nListenStream=/run/root.sock\nSocketMode=0660\n",
			"root.service":         "[Service]\nExecStart=/bin/sleep 1000\n",
		},
		Files: map[string]string{"/usr/local/bin/intruder": intruderScript},
	})
	m.run("systemctl", "start", "root.socket")

	// succeededIn starts a unit, and returns the lines of intruderScript from its journal.
	succeededIn := func(unit string) string {
		t.Helper()
		m.run("systemctl", "start", unit)
		m.run("journalctl", "--sync")
		return m.run("sh", "-c", "journalctl --no-pager -o cat -u "+unit+" | sed -n 's/^INTRUDER: //p'")
	}

	got := succeededIn("intruder.service")
	if got != "done as mxshield-agent" {
		t.Errorf("inside the agent's sandbox, the script printed %q, want no action to succeed", got)
	}
	got = succeededIn("old-intruder.service")
	expectContains(t, "the actions that succeeded as root", got,
		"start a service\n", "write a sysctl\n", "socket of a service")

	// The real agent has only the capabilities of its unit, and they suffice to set up its socket.
	const want = "000000c000001004" // CAP_BPF, CAP_PERFMON, CAP_NET_ADMIN and CAP_DAC_READ_SEARCH
	statusPath := "/proc/" + m.unitProperty("MainPID") + "/status"
	permitted := m.run("sed", "-n", `s/^CapPrm:\s*//p`, statusPath)
	if permitted != want {
		t.Errorf("the agent has the capabilities %s, want %s", permitted, want)
	}

	m.eventually("a group that the agent does not belong to can write to its syslog socket", func() bool {
		out, err := m.systemd.Run("stat", "-c", "%U %G %a", "/run/mxshield/log")
		return err == nil && string(out) == "mxshield-agent daemon 660\n"
	})
}
