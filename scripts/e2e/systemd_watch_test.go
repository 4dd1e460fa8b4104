//go:build linux

package e2e

import (
	"strings"
	"testing"
)

// TestWatchHookReceivesBlocksAcrossRestarts checks that a program in /etc/mxshield/hooks receives all blocks, also
// after the agent or the program restarts. It must have no other access to the agent's data.
func TestWatchHookReceivesBlocksAcrossRestarts(t *testing.T) {
	m := bootMachine(t, "", nil)
	const hook = `#!/bin/sh
id -nG >as
cat /etc/mxshield/mxshield.yaml /var/lib/mxshield/state.db >>as 2>&1
mxshieldctl list >>as 2>&1
while read -r line; do echo "$line"; done >>heard
`
	m.run("sh", "-ec", `mkdir -p /etc/mxshield/hooks
		printf %s "$1" >/etc/mxshield/hooks/hook
		chmod 755 /etc/mxshield/hooks/hook`, "sh", hook)
	m.run("sed", "-i", "s|/usr/local/bin/mxshieldctl|"+ctlPath+"|", "/etc/systemd/system/mxshield-watch@.service")
	m.run("systemctl", "daemon-reload")
	m.run("systemctl", "start", "mxshield-watch@hook")
	m.awaitAgent()

	file := func(name string) string { return m.run("sh", "-c", "cat /var/lib/mxshield-watch/"+name+" || true") }
	awaitReceived := func(what string, times int) {
		t.Helper()
		m.eventually("the hook has received "+what, func() bool { return strings.Count(file("heard"), what) >= times })
	}

	awaitReceived("now", 1)
	m.run(ctlPath, "block", "198.18.1.1", "--reason", "ticket 4711")
	awaitReceived("block 198.18.1.1/32", 1)

	// The hook receives the full set again after the agent restarts, and after it restarts itself.
	m.run("systemctl", "restart", "mxshield-agent")
	awaitReceived("all", 2)
	awaitReceived("block 198.18.1.1/32", 2)
	m.run("sh", "-c", "pkill -f '^/bin/sh .*hooks/hook$'")
	awaitReceived("all", 3)

	// It sees neither the operator's reason, nor the config, the state file or the control socket.
	expectLacks(t, "the hook's input", file("heard"), "4711")
	lines := strings.Split(file("as"), "\n")
	if len(lines) < 4 {
		t.Fatalf("the hook recorded %q, want four lines", lines)
	}
	if lines[0] != "mxshield-watch" {
		t.Errorf("the hook has the groups %q, want only mxshield-watch", lines[0])
	}
	expectContains(t, "reading the config", lines[1], "No such file")
	expectContains(t, "reading the state file", lines[2], "Permission denied")
	expectPrefix(t, "list", lines[3], "error: cannot connect to the agent")
	if !strings.HasSuffix(lines[3], "permission denied") {
		t.Errorf("list printed %q, want the permission to be denied", lines[3])
	}
}
