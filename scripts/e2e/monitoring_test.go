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

// TestHealthCheckReflectsFailures checks that status --check and /healthz report OK on Debian with its stock Postfix,
// which listens only on port 25, and that they report each injected failure.
func TestHealthCheckReflectsFailures(t *testing.T) {
	m := bootDebian(t, lab.KindDebian12, nil)
	if err := m.topology.Net.StartNXDomainResolver(t.Context(), lab.Router4); err != nil {
		t.Fatal(err)
	}
	configure := func(more string) {
		config := fmt.Sprintf("metrics: \":9725\"\ndns: {resolvers: [%s]}\n%s", lab.Router4, more)
		m.run("sh", "-ec", `mkdir -p /etc/mxshield; printf %s "$1" >/etc/mxshield/mxshield.yaml`, "sh", config)
	}
	healthz := func() int {
		c, err := m.topology.Net.Dial(t.Context(), lab.Legitimate4, netip.AddrPortFrom(lab.MX4, 9725))
		if err != nil {
			return 0
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(2 * time.Second)) // systemd keeps the socket of an agent that restarts
		fmt.Fprint(c, "GET /healthz HTTP/1.0\r\n\r\n")
		response, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			return 0
		}
		defer response.Body.Close()
		return response.StatusCode
	}
	check := func() string { return m.run("sh", "-c", `mxshieldctl status --check; echo "exit $?"`) }
	expect := func(exit, status int, text string) {
		t.Helper()
		m.eventually(fmt.Sprintf("status --check exits with %d and prints %q, and /healthz responds with %d", exit, text, status), func() bool {
			out := check()
			return strings.HasSuffix(out, fmt.Sprint("exit ", exit)) && strings.Contains(out, text) && healthz() == status
		})
	}

	configure("")
	m.apt("install", "/root/package.deb")
	m.eventually("the agent has inspected the host", func() bool {
		var s control.Status
		return json.Unmarshal([]byte(m.run("mxshieldctl", "status", "-o", "json")), &s) == nil && s.Now.Sub(s.Started) > healthCheckInterval+time.Second
	})
	expect(0, 200, "MXSHIELD OK - on")
	if out := m.run("mxshieldctl", "status", "--long"); strings.Contains(out, "namespace") || strings.Contains(out, "container") {
		t.Errorf("status:\n%s", out)
	}

	m.run("mxshieldctl", "off")
	expect(2, 503, "filtering is off")
	m.run("mxshieldctl", "on")
	expect(0, 200, "OK")

	m.run("sh", "-ec", "install -D /bin/false /etc/mxshield/hooks/broken; systemctl start mxshield-watch@broken")
	expect(1, 200, "/etc/mxshield/hooks/broken failed")
	m.run("systemctl", "stop", "mxshield-watch@broken")

	configure("cluster: {peers: [192.0.2.26], key_file: /etc/mxshield/cluster.key}\n")
	m.run("systemctl", "restart", "mxshield-agent")
	expect(1, 200, "read the cluster key")

	m.run("systemctl", "stop", "mxshield-agent")
	expect(2, 0, "cannot reach the agent")
}
