//go:build linux

package e2e

import (
	"net"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// TestReloadSwitchesBetweenDryRunAndLive checks that editing the config and reloading switches from a dry run to live
// mode, including the rate limits, and back.
func TestReloadSwitchesBetweenDryRunAndLive(t *testing.T) {
	const logs = "logs: none\n"
	r := newRigWithoutMTA(t, logs+"dry_run: true\n")
	r.serveTCP(mxAddr.String(), func(c net.Conn) { c.Close() })
	r.start()
	src := lab.Sources(lab.Attack4, 1)[0]
	r.mustCtl("block", src.String())
	if r.connectTimesOut(src, mxAddr) {
		t.Fatal("the blocked source is dropped in a dry run")
	}

	reload := func(config string) {
		r.writeConfig(logs + config)
		if err := r.agent.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
	}
	// The agent has no limits while it restarts or is in a dry run.
	hasLimit := func(want int) bool {
		limits := r.tryStatus().Limits
		return limits != nil && limits.SYNPerSource == want
	}

	reload("limits: {syn_per_source: 7}\n")
	r.eventually("the blocked source is dropped", func() bool { return r.connectTimesOut(src, mxAddr) })
	r.eventually("the limits apply", func() bool { return hasLimit(7) })

	// Changing a limit loads a new eBPF program. The block must stay in effect throughout.
	reload("limits: {syn_per_source: 9}\n")
	r.eventually("the new limit applies", func() bool {
		if !r.connectTimesOut(src, mxAddr) {
			t.Error("a packet of a blocked source passed")
		}
		return hasLimit(9)
	})

	reload("dry_run: true\n")
	r.eventually("the blocked source is no longer dropped", func() bool { return !r.connectTimesOut(src, mxAddr) })
}
