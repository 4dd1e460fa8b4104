//go:build linux

package e2e

import (
	"net/netip"
	"strings"
	"testing"
)

// coverPins mounts another BPF file system over the agent's. As with systemd's own mount, only root can write to it.
func (m *systemdMachine) coverPins() {
	m.t.Helper()
	m.run("mount", "-t", "bpf", "-o", "mode=700", "bpf", "/sys/fs/bpf")
}

// TestOffAndUnblockWorkWithCoveredPins mounts a BPF file system over the pins of the packaged agent, which is
// unprivileged and has its own mount namespace. The blocks must stay in force, and unblock and off must end them.
func TestOffAndUnblockWorkWithCoveredPins(t *testing.T) {
	runFirst(t)
	systemctl := func(args ...string) func(*systemdMachine) {
		return func(m *systemdMachine) { m.run(append(append([]string{"systemctl"}, args...), "mxshield-agent")...) }
	}
	cover := (*systemdMachine).coverPins
	stop := systemctl("stop")

	for name, steps := range map[string][]func(*systemdMachine){
		"running":                 {cover, (*systemdMachine).rebuildFilter},
		"hung":                    {cover, systemctl("kill", "--signal=STOP")},
		"stopped before":          {stop, cover},
		"stopped afterwards":      {cover, stop},
		"started":                 {stop, cover, systemctl("start")},
		"restarted":               {cover, systemctl("restart")},
		"restarted after a crash": {cover, func(m *systemdMachine) { m.crashAndAwaitRestart("KILL") }},
		"restarted by a reload":   {cover, (*systemdMachine).restartByReload},
	} {
		t.Run(name, func(t *testing.T) {
			m := bootMachine(t, "", nil)
			m.run("mount", "--make-rshared", "/") // systemd does this on a real host, but not in a container
			m.run("systemctl", "restart", "mxshield-agent")
			m.awaitAgent()

			first := netip.MustParseAddr("198.18.1.1")
			second := netip.MustParseAddr("198.18.2.2")
			m.run(ctlPath, "block", first.String(), second.String())
			expectDropped := func(when string, client netip.Addr, want bool) {
				t.Helper()
				if got := m.connectTimesOut(client, mxAddr); got != want {
					t.Errorf("%s: %s is dropped: %t, want %t", when, client, got, want)
				}
			}

			stopProbing := m.probeContinuously(first, mxAddr)
			for _, step := range steps {
				step(m)
			}
			if _, answered := stopProbing(); answered > 0 {
				t.Errorf("%d probes of the blocked client got a response, want none", answered)
			}
			mounts := m.run("findmnt", "--noheadings", "/sys/fs/bpf")

			m.run(ctlPath, "unblock", first.String())
			expectDropped("after unblock", first, false)
			expectDropped("after unblock", second, true)

			m.run(ctlPath, "off")
			expectDropped("after off", second, false)

			// The next agent has the only filter.
			if name == "hung" {
				m.run("systemctl", "kill", "--signal=CONT", "mxshield-agent")
			}
			m.run("systemctl", "restart", "mxshield-agent")
			m.run(ctlPath, "on")
			expectDropped("after on", second, true)
			m.run(ctlPath, "unblock", second.String())
			expectDropped("after the second unblock", second, false)

			if got := m.run("findmnt", "--noheadings", "/sys/fs/bpf"); got != mounts {
				t.Errorf("the host's mounts have changed from\n%s\nto\n%s", mounts, got)
			}
		})
	}
}

// rebuildFilter blocks so many addresses that the running agent replaces its maps and programs.
func (m *systemdMachine) rebuildFilter() {
	m.t.Helper()
	if pins := m.run("ls", "/proc/"+m.unitProperty("MainPID")+"/root/sys/fs/bpf"); strings.Contains(pins, "mxshield") {
		m.t.Fatal("the new mount has not reached the agent's mount namespace")
	}

	const script = `for i in $(seq 100 139); do seq -f "198.19.$i.%g" 250; done | "$1" block --yes -f -`
	m.run("sh", "-c", script, "sh", ctlPath)
}

// restartByReload changes a setting that makes the agent construct its components again, within its process.
func (m *systemdMachine) restartByReload() {
	m.t.Helper()
	countStarts := func() int {
		return strings.Count(m.run("journalctl", "--no-pager", "-u", "mxshield-agent"), "agent started")
	}
	before := countStarts()

	m.appendToConfig("limits: {flood: off}")
	m.run("systemctl", "reload", "mxshield-agent")
	m.eventually("the agent has started again", func() bool { return countStarts() > before })
}
