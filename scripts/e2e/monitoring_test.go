//go:build linux

package e2e

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// The exit codes of status --check, which are those of a Nagios plugin.
const (
	checkOK       = 0
	checkWarning  = 1
	checkCritical = 2
)

// noHTTPResponse takes the place of a status code if the server does not respond.
const noHTTPResponse = 0

// writeConfigScript replaces the agent's config by $1.
const writeConfigScript = `mkdir -p /etc/mxshield; printf %s "$1" >/etc/mxshield/mxshield.yaml`

// startBrokenHookScript installs a watch hook that always fails, and starts its unit.
const startBrokenHookScript = "install -D /bin/false /etc/mxshield/hooks/broken; systemctl start mxshield-watch@broken"

// fetchHealthz returns the status code of /healthz, or noHTTPResponse.
func (m *systemdMachine) fetchHealthz() int {
	conn, err := m.topology.Net.Dial(m.t.Context(), lab.Legitimate4, netip.AddrPortFrom(lab.MX4, 9725))
	if err != nil {
		return noHTTPResponse
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(2 * time.Second)) // systemd keeps the socket of an agent that restarts
	fmt.Fprint(conn, "GET /healthz HTTP/1.0\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return noHTTPResponse
	}
	defer response.Body.Close()
	return response.StatusCode
}

// awaitHealth waits until status --check exits with exit and prints text, and /healthz responds with status.
func (m *systemdMachine) awaitHealth(exit, status int, text string) {
	m.t.Helper()
	what := fmt.Sprintf("status --check exits with %d and prints %q, and /healthz responds with %d", exit, text, status)
	m.eventually(what, func() bool {
		out := m.run("sh", "-c", `mxshieldctl status --check; echo "exit $?"`)
		checkMatches := strings.HasSuffix(out, fmt.Sprint("exit ", exit)) && strings.Contains(out, text)
		return checkMatches && m.fetchHealthz() == status
	})
}

// TestHealthCheckReflectsFailures checks that status --check and /healthz report OK on Debian with its stock Postfix,
// which listens only on port 25, and that they report each injected failure.
func TestHealthCheckReflectsFailures(t *testing.T) {
	m := bootDebian(t, lab.KindDebian12, nil)
	if err := m.topology.Net.StartNXDomainResolver(t.Context(), lab.Router4); err != nil {
		t.Fatal(err)
	}
	configure := func(more string) {
		config := fmt.Sprintf("metrics: \":9725\"\ndns: {resolvers: [%s]}\n%s", lab.Router4, more)
		m.run("sh", "-ec", writeConfigScript, "sh", config)
	}

	// A new installation is healthy.
	configure("")
	m.apt("install", "/root/package.deb")
	m.eventually("the agent has inspected the host", func() bool {
		var s control.Status
		err := json.Unmarshal([]byte(m.run("mxshieldctl", "status", "-o", "json")), &s)
		return err == nil && s.Now.Sub(s.Started) > healthCheckInterval+time.Second
	})
	m.awaitHealth(checkOK, http.StatusOK, "MXSHIELD OK - on")
	expectLacks(t, "status --long", m.run("mxshieldctl", "status", "--long"), "namespace", "container")

	// The operator switches the filter off, and on again.
	m.run("mxshieldctl", "off")
	m.awaitHealth(checkCritical, http.StatusServiceUnavailable, "filtering is off")
	m.run("mxshieldctl", "on")
	m.awaitHealth(checkOK, http.StatusOK, "OK")

	// A hook fails.
	m.run("sh", "-ec", startBrokenHookScript)
	m.awaitHealth(checkWarning, http.StatusOK, "/etc/mxshield/hooks/broken failed")
	m.run("systemctl", "stop", "mxshield-watch@broken")

	// The cluster key is missing.
	configure("cluster: {peers: [192.0.2.26], key_file: /etc/mxshield/cluster.key}\n")
	m.run("systemctl", "restart", "mxshield-agent")
	m.awaitHealth(checkWarning, http.StatusOK, "read the cluster key")

	// The agent is down.
	m.run("systemctl", "stop", "mxshield-agent")
	m.awaitHealth(checkCritical, noHTTPResponse, "cannot reach the agent")
}
