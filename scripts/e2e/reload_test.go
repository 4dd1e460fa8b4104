package e2e

import (
	"net"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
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
		t.Fatal("a dry run drops")
	}
	reload := func(config string) {
		r.writeConfig(logs + config)
		if err := r.agent.Process.Signal(syscall.SIGHUP); err != nil {
			t.Fatal(err)
		}
	}
	limits := func() (l control.Limits, ok bool) {
		var s control.Status
		// The agent is restarting or still in a dry run.
		if r.client().Get(t.Context(), "/v1/status", nil, &s) != nil || s.Limits == nil {
			return l, false
		}
		return *s.Limits, true
	}
	reload("limits: {syn_per_source: 7}\n")
	r.eventually("the blocked source is dropped", func() bool { return r.connectTimesOut(src, mxAddr) })
	r.eventually("the limits apply", func() bool {
		l, ok := limits()
		return ok && l.SYNPerSource == 7
	})
	// Changing a limit loads a new eBPF program. The block must stay in effect throughout.
	reload("limits: {syn_per_source: 9}\n")
	r.eventually("the new limit applies", func() bool {
		if !r.connectTimesOut(src, mxAddr) {
			t.Error("a packet of a blocked source passed")
		}
		l, ok := limits()
		return ok && l.SYNPerSource == 9
	})
	reload("dry_run: true\n")
	r.eventually("the blocked source is no longer dropped", func() bool { return !r.connectTimesOut(src, mxAddr) })
}
