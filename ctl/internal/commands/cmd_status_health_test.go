package commands

import (
	"bytes"
	"context"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// NRPE, which runs checks for Nagios, gives up after ten seconds. The check must report a hung agent before that.
func TestHealthCheckReportsHungAgentBeforeNRPETimeout(t *testing.T) {
	const nrpeTimeout = 10 * time.Second
	if healthCheckTimeout >= nrpeTimeout {
		t.Errorf("the timeout is %v, want less than %v", healthCheckTimeout, nrpeTimeout)
	}

	// Shorten the timeout, so that the test need not wait for it.
	defer func(d time.Duration) { healthCheckTimeout = d }(healthCheckTimeout)
	healthCheckTimeout = time.Nanosecond

	// The kernel accepts connections to this socket, but nothing responds.
	hung, err := net.Listen("unix", filepath.Join(t.TempDir(), "sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	ctx, cancel := context.WithTimeout(t.Context(), nrpeTimeout)
	defer cancel()

	var out bytes.Buffer
	code := run(ctx, []string{"mxshieldctl", "--socket", hung.Addr().String(), "status", "--check"}, &out, &out)
	if code != int(control.HealthCritical) {
		t.Errorf("with a hung agent: exit %d with %q, want CRITICAL", code, &out)
	}

	// An explicit timeout replaces the default.
	got := runCtl(t, "--socket", serveAgent(t, newFakeAgent()), "--timeout", "1m", "status", "--check")
	wantContains(t, "output with --timeout 1m", got.stdout, "blocks=")
}

func TestPerformanceDataCountsClientWithTwoBlocksOnce(t *testing.T) {
	socket := serveAgent(t, newFakeAgent())
	runCtl(t, "--socket", socket, "block", "198.18.0.1", "--for", "1h") // already has an automatic block

	got := runCtl(t, "--socket", socket, "status", "--check")
	wantContains(t, "status --check", got.stdout, ", 3 blocks", "| blocks=3 ")
}
