//go:build linux

package e2e

import (
	"fmt"
	"strings"
	"testing"
)

// probingHook writes its groups to the file "as", followed by the results of reading the config, reading the state file
// and running list. It then copies its input to the file "heard".
const probingHook = `#!/bin/sh
id -nG >as
cat /etc/mxshield/mxshield.yaml /var/lib/mxshield/state.db >>as 2>&1
mxshieldctl list >>as 2>&1
while read -r line; do echo "$line"; done >>heard
`

// TestWatchHookReceivesBlocksAcrossRestarts checks that a program in /etc/mxshield/hooks receives all blocks, also
// after the agent or the program restarts. It must have no other access to the agent's data.
func TestWatchHookReceivesBlocksAcrossRestarts(t *testing.T) {
	m := bootMachine(t, "", nil)
	m.writeFile("/etc/mxshield/hooks/hook", "755", probingHook)
	m.run("sed", "-i", "-e", "s|/usr/local/bin/mxshieldctl|"+ctlPath+"|", "-e", "s|^RestartSec=.*|RestartSec=100ms|",
		"/etc/systemd/system/mxshield-watch@.service")
	m.run("systemctl", "daemon-reload")
	m.run("systemctl", "start", "mxshield-watch@hook")
	m.awaitAgent()

	// hookFile returns the contents of a file in the hook's working directory, or "" if it does not exist yet.
	hookFile := func(name string) string { return m.run("sh", "-c", "cat /var/lib/mxshield-watch/"+name+" || true") }
	awaitReceived := func(what string, times int) {
		t.Helper()
		m.eventually(fmt.Sprintf("the hook has received %q", what), func() bool {
			return strings.Count(hookFile("heard"), what) >= times
		})
	}

	// In the hook's input, the line "all" begins the full set of blocks, and "now" ends a batch.
	awaitReceived("now", 1)
	m.run(ctlPath, "block", "198.18.1.1", "--reason", "ticket 4711")
	awaitReceived("block 198.18.1.1/32", 1)

	// The hook receives the full set again after the agent restarts, and after it restarts itself.
	m.run("systemctl", "restart", "mxshield-agent")
	awaitReceived("all\n", 2)
	awaitReceived("block 198.18.1.1/32", 2)
	m.run("sh", "-c", "pkill -f '^/bin/sh .*hooks/hook$'")
	awaitReceived("all\n", 3)

	// It sees neither the operator's reason, nor the config, the state file or the control socket.
	expectLacks(t, "the hook's input", hookFile("heard"), "4711")
	lines := strings.Split(hookFile("as"), "\n")
	if len(lines) < 4 {
		t.Fatalf("the hook recorded %q, want four lines", lines)
	}
	groups, readConfig, readState, list := lines[0], lines[1], lines[2], lines[3]
	if groups != "mxshield-watch" {
		t.Errorf("the hook has the groups %q, want only mxshield-watch", groups)
	}
	expectContains(t, "reading the config", readConfig, "No such file")
	expectContains(t, "reading the state file", readState, "Permission denied")
	expectPrefix(t, "list", list, "error: cannot connect to the agent")
	if !strings.HasSuffix(list, "permission denied") {
		t.Errorf("list printed %q, want the permission to be denied", list)
	}
}
