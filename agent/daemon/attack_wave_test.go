package daemon

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// New attackers keep appearing in the log while operators unblock addresses. In the end all other attackers must be
// blocked, including after a restart. The long variant uses up to a million attackers. The test logs the response times
// and the agent's memory use.
func TestUnblockDuringAttackWave(t *testing.T) {
	sizes := []int{5000}
	if testenv.Long.IsMet() {
		sizes = []int{10_000, 100_000, 1_000_000}
	}
	for _, n := range sizes {
		t.Run(fmt.Sprint(n), func(t *testing.T) { runAttackWave(t, n) })
	}
}

func runAttackWave(t *testing.T, attackers int) {
	dir := t.TempDir()
	path := filepath.Join(dir, "mail.log")
	writeFile(t, path, "")
	conf := fmt.Sprintf("  - {file: %s}\ntraps: [trap@example.org]\nbig_senders: false\n", path)
	agent := startAgent(t, dir, conf)
	agent.awaitStatus("reading", func(s *control.Status) bool {
		return len(s.Inputs) == 1 && s.Inputs[0].State == "following"
	})

	startTime := time.Now()
	written := make(chan error, 1)
	go func() { written <- appendAttackLines(path, attackers) }()

	// Unblock addresses until the agent has read all lines.
	client := control.NewClient(filepath.Join(dir, "sock"), time.Minute)
	var latencies []time.Duration
	unblocked := map[string]bool{}
	const stride = 7919 // a prime, which spreads the unblocks over all attackers
	for i := 0; ; i += stride {
		addr := agenttest.Attacker(i % attackers).String()
		at := time.Now()
		req := control.UnblockRequest{Prefixes: []string{addr}}
		if err := client.Post(t.Context(), "/v1/unblock", req, new(control.Done)); err != nil {
			t.Fatal(err)
		}
		latencies = append(latencies, time.Since(at))
		unblocked[addr] = true

		if s, err := agent.status(); err == nil && s.Inputs[0].Lines >= uint64(attackers) {
			break
		}
	}

	if err := <-written; err != nil {
		t.Fatal(err)
	}

	readTime := time.Since(startTime)
	memory := agent.memoryUsage()
	at := time.Now()
	agent.stop()

	slices.Sort(latencies)
	t.Logf("%d attackers: read in %s, stopped in %s, memory %s; %d responses: median %s, maximum %s",
		attackers, readTime.Round(time.Millisecond), time.Since(at).Round(time.Millisecond), memory,
		len(latencies), latencies[len(latencies)/2], latencies[len(latencies)-1])

	// After a restart, exactly the attackers that were not unblocked are blocked.
	agent = startAgent(t, dir, conf)
	want := attackers - len(unblocked)
	timeout := 30*time.Second + readTime // the start verifies the whole state file
	agent.awaitStatusWithin(timeout, fmt.Sprintf("%d blocks", want), func(s *control.Status) bool {
		return s.Blocks.Blocks == want
	})
}

// appendAttackLines appends one spamtrap hit for each of n attackers to a log, in writes of 1,000 lines.
func appendAttackLines(path string, n int) error {
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	for from := 0; from < n; from += 1000 {
		lines := agenttest.AttackLines(from, min(1000, n-from))
		if _, err := fmt.Fprintf(f, "%s\n", bytes.Join(lines, []byte("\n"))); err != nil {
			return err
		}
	}
	return nil
}

// memoryUsage describes the agent's resident memory, both anonymous and file-backed (the mapped state file).
func (a *agentProcess) memoryUsage() string {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", a.cmd.Process.Pid))
	var words []string
	for line := range strings.Lines(string(status)) {
		if strings.HasPrefix(line, "RssAnon") || strings.HasPrefix(line, "RssFile") {
			words = append(words, strings.Join(strings.Fields(line), " "))
		}
	}
	return strings.Join(words, ", ")
}
