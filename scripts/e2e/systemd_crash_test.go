//go:build linux

package e2e

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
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

// expectBlocksListed checks that the list command shows a block of each address.
func (m *systemdMachine) expectBlocksListed(when string, addrs []netip.Addr) {
	m.t.Helper()
	var list control.List
	out := m.run(ctlPath, "-o", "json", "list")
	mustSucceed(m.t, json.Unmarshal([]byte(out), &list))

	for _, a := range addrs {
		isBlock := func(e control.Listed) bool { return e.Prefix == netip.PrefixFrom(a, a.BitLen()) }
		if !slices.ContainsFunc(list.Entries, isBlock) {
			m.t.Errorf("%s: %s is no longer blocked", when, a)
		}
	}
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
	signals := []string{"ABRT", "SEGV", "BUS", "KILL"}
	attackers := lab.Sources(lab.Attack4, 1+len(signals)) // one before the crashes, and one during each
	m.runAsPostfixUnit(rejectLogScript(attackers[0]))
	m.eventually("the first attacker is blocked", func() bool { return m.isBlocked(attackers[0]) })

	m.expectDroppedDuring(attackers[0], func() {
		for i, signal := range signals {
			// The agent may crash before, while or after it reads these lines.
			attacker := attackers[i+1]
			m.runAsPostfixUnit(rejectLogScript(attacker))
			m.crashAndAwaitRestart(signal)

			m.eventually("the latest attacker is blocked", func() bool { return m.isBlocked(attacker) })
			attackersSoFar := attackers[:i+2]
			m.expectBlocksListed("after SIG"+signal, attackersSoFar)
		}

		// Crash more often than systemd's default start limit of five allows.
		for range 6 {
			old := m.unitProperty("MainPID")
			m.run("kill", "-s", "KILL", old)
			m.eventually("systemd has restarted the agent", func() bool {
				pid := m.unitProperty("MainPID")
				return pid != "0" && pid != old
			})
		}

		// The last block may not have been saved, so the new agent may have to make it again.
		last := attackers[len(attackers)-1]
		m.eventually("the last attacker is blocked", func() bool { return m.isBlocked(last) })
		m.expectBlocksListed("after a series of crashes", attackers)
	})

	// The agent also restarts with an invalid config.
	m.appendToConfig("no_such_key: 1")
	m.run("systemctl", "restart", "mxshield-agent")
	m.eventually("the agent runs with the last valid config and warns", func() bool {
		s, ok := m.status()
		return ok && strings.Contains(strings.Join(s.Warnings, "\n"), "no_such_key")
	})
	m.expectBlocksListed("with an invalid config", attackers)
	if _, err := m.systemd.Run("mxshield-agent", "check"); err == nil {
		t.Error("check accepts an invalid config")
	}
}

// shortenWatchdogScript restarts the agent with a watchdog interval of ten seconds.
const shortenWatchdogScript = `mkdir -p /run/systemd/system/mxshield-agent.service.d
printf '[Service]\nWatchdogSec=10\nTimeoutAbortSec=2\n' >/run/systemd/system/mxshield-agent.service.d/soon.conf
systemctl daemon-reload
systemctl restart mxshield-agent`

// TestSystemdWatchdogRestartsHungAgent checks that systemd replaces an agent that hangs, but not a healthy one.
func TestSystemdWatchdogRestartsHungAgent(t *testing.T) {
	testenv.Require(t, testenv.Long, testenv.Kernel)
	m := bootMachine(t, "", nil)
	m.awaitAgent()
	m.run("sh", "-ec", shortenWatchdogScript)

	// A healthy agent keeps running for longer than the watchdog's interval.
	old := m.unitProperty("MainPID")
	time.Sleep(15 * time.Second)
	if pid := m.unitProperty("MainPID"); pid != old {
		t.Fatal("systemd restarted a healthy agent")
	}

	// A hung one is replaced.
	m.run("kill", "-s", "STOP", old)
	m.eventually("a new agent responds", func() bool {
		s, ok := m.status()
		return ok && fmt.Sprint(s.PID) != old
	})
	expectContains(t, "the journal", m.run("journalctl", "--no-pager", "-u", "mxshield-agent"), "Watchdog timeout")
}
