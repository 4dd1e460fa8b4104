//go:build linux

package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// unitProperty returns a systemd property of the agent's unit.
func (m *systemdMachine) unitProperty(property string) string {
	m.t.Helper()
	return m.run("systemctl", "show", "-P", property, "mxshield-agent")
}

// crashAndAwaitRestart sends a signal to the agent and waits until systemd has started a new agent that responds.
func (m *systemdMachine) crashAndAwaitRestart(signal string) {
	m.t.Helper()
	old := m.unitProperty("MainPID")
	at := time.Now()
	m.run("kill", "-s", signal, old)
	m.eventually("another agent answers after "+signal, func() bool {
		s, ok := m.status()
		return ok && fmt.Sprint(s.PID) != old
	})
	m.t.Logf("%s: a new agent responds after %s", signal, time.Since(at).Round(10*time.Millisecond))
}

// notBlocked returns the addresses in want that are not blocked.
func (m *systemdMachine) notBlocked(want []netip.Addr) (list []netip.Addr) {
	m.t.Helper()
	var have control.List
	if err := json.Unmarshal([]byte(m.run(ctlPath, "-o", "json", "list")), &have); err != nil {
		m.t.Fatal(err)
	}
	blocked := map[netip.Prefix]bool{}
	for _, e := range have.Entries {
		blocked[e.Prefix] = true
	}
	for _, a := range want {
		if !blocked[netip.PrefixFrom(a, a.BitLen())] {
			list = append(list, a)
		}
	}
	return list
}

// TestBlocksSurviveCrashesUnderSystemd crashes the agent with several signals during an attack, and then many times in
// a row. systemd must restart it each time, no packet of a blocked source may pass, no block may be lost, and attackers
// that arrive meanwhile must be blocked afterwards. With an invalid config, the agent falls back to the last valid one.
func TestBlocksSurviveCrashesUnderSystemd(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	m := bootMachine(t, "", nil)
	m.eventually("the agent responds", func() bool {
		s, ok := m.status()
		return ok && len(s.Interfaces) == 1
	})
	attackers := lab.Sources(lab.Attack4, 5)
	m.runAsPostfixUnit(rejectLogScript(attackers[0]))
	m.eventually("the first attacker is blocked", func() bool { return m.isBlocked(attackers[0]) })

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	knocked := make(chan error, 1)
	go func() {
		all, err := lab.ProbeUntil(ctx, m.topology.Net, attackers[0], mxAddr, 10*time.Millisecond)
		if at := lab.FirstResponse(all); err == nil && !at.IsZero() {
			err = fmt.Errorf("a packet of a blocked source passed at %s", at)
		}
		t.Logf("%d packets of the blocked source", len(all))
		knocked <- err
	}()
	for i, signal := range []string{"ABRT", "SEGV", "BUS", "KILL"} {
		m.runAsPostfixUnit(rejectLogScript(attackers[i+1])) // the agent may crash before, while or after reading these lines
		m.crashAndAwaitRestart(signal)
		m.eventually("the attacker logged around the crash is blocked", func() bool {
			return m.isBlocked(attackers[i+1])
		})
		if lost := m.notBlocked(attackers[:i+2]); lost != nil {
			t.Errorf("%s: no longer blocked: %s", signal, lost)
		}
	}
	for range 6 { // more often than systemd's default start limit allows
		old := m.unitProperty("MainPID")
		m.run("kill", "-s", "KILL", old)
		m.eventually("systemd has restarted the agent", func() bool {
			p := m.unitProperty("MainPID")
			return p != "0" && p != old
		})
	}
	m.eventually("the agent responds", func() bool {
		_, ok := m.status()
		return ok
	})
	if lost := m.notBlocked(attackers[:5]); lost != nil {
		t.Errorf("after a row of crashes: no longer blocked: %s", lost)
	}
	stop()
	if err := <-knocked; err != nil {
		t.Error(err)
	}

	m.run("sh", "-c", "echo 'no_such_key: 1' >>/etc/mxshield/mxshield.yaml")
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the agent runs with the last valid config and warns", func() bool {
		s, ok := m.status()
		return ok && strings.Contains(strings.Join(s.Warnings, "\n"), "no_such_key")
	})
	if lost := m.notBlocked(attackers[:5]); lost != nil {
		t.Errorf("with an invalid config: no longer blocked: %s", lost)
	}
	if _, err := m.systemd.Run("mxshield-agent", "check"); err == nil {
		t.Error("check accepts an invalid config")
	}
}

func TestSystemdWatchdogRestartsHungAgent(t *testing.T) {
	testenv.Require(t, testenv.Long, testenv.Kernel)
	m := bootMachine(t, "", nil)
	m.eventually("the agent responds", func() bool {
		_, ok := m.status()
		return ok
	})
	m.run("sh", "-ec", `mkdir -p /run/systemd/system/mxshield-agent.service.d
		printf '[Service]\nWatchdogSec=10\nTimeoutAbortSec=2\n' >/run/systemd/system/mxshield-agent.service.d/soon.conf
		systemctl daemon-reload
		systemctl restart mxshield-agent`)
	old := m.unitProperty("MainPID")
	time.Sleep(15 * time.Second)
	if pid := m.unitProperty("MainPID"); pid != old {
		t.Fatal("systemd restarted a healthy agent")
	}
	m.run("kill", "-s", "STOP", old)
	m.eventually("a new agent responds", func() bool {
		s, ok := m.status()
		return ok && fmt.Sprint(s.PID) != old
	})
	if out := m.run("journalctl", "--no-pager", "-u", "mxshield-agent"); !strings.Contains(out, "Watchdog timeout") {
		t.Errorf("it was not the watchdog:\n%s", out)
	}
}
