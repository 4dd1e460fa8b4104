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
	m.run("sh", "-ec", `mkdir -p /etc/mxshield/hooks; printf %s "$1" >/etc/mxshield/hooks/hook; chmod 755 /etc/mxshield/hooks/hook`, "sh", hook)
	m.run("sed", "-i", "s|/usr/local/bin/mxshieldctl|"+ctlPath+"|", "/etc/systemd/system/mxshield-watch@.service")
	m.run("systemctl", "daemon-reload")
	m.run("systemctl", "start", "mxshield-watch@hook")
	m.eventually("the agent responds", func() bool {
		_, ok := m.status()
		return ok
	})
	file := func(name string) string { return m.run("sh", "-c", "cat /var/lib/mxshield-watch/"+name+" || true") }
	awaitReceived := func(what string, times int) {
		t.Helper()
		m.eventually("the hook has received "+what, func() bool { return strings.Count(file("heard"), what) >= times })
	}
	awaitReceived("now", 1)
	m.run(ctlPath, "block", "198.18.1.1", "--reason", "ticket 4711")
	awaitReceived("block 198.18.1.1/32", 1)
	m.run("systemctl", "restart", "mxshield-agent")
	awaitReceived("all", 2)
	awaitReceived("block 198.18.1.1/32", 2)
	m.run("sh", "-c", "pkill -f '^/bin/sh .*hooks/hook$'")
	awaitReceived("all", 3)
	if strings.Contains(file("heard"), "4711") {
		t.Errorf("the hook received an operator's free-text reason:\n%s", file("heard"))
	}
	as := strings.Split(file("as"), "\n")
	if len(as) < 4 || as[0] != "mxshield-watch" || !strings.Contains(as[1], "No such file") || !strings.Contains(as[2], "Permission denied") || !strings.HasPrefix(as[3], "error: cannot connect to the agent") || !strings.HasSuffix(as[3], "permission denied") {
		t.Errorf("%q", as)
	}
}
