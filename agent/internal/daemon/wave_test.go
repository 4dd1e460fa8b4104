package daemon

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// TestUnblockDuringAttackWave: a log brings more and more new attackers, while people unblock addresses and get their answers. In the end all
// others are blocked, also after a restart. The long form has up to a million attackers. It logs how long the answers took, and
// how much memory the agent used.
func TestUnblockDuringAttackWave(t *testing.T) {
	sizes := []int{5000}
	if os.Getenv("MXSHIELD_TEST_LONG") != "" {
		sizes = []int{10_000, 100_000, 1_000_000}
	}
	for _, n := range sizes {
		t.Run(fmt.Sprint(n), func(t *testing.T) { wave(t, n) })
	}
}

func wave(t *testing.T, n int) {
	dir := t.TempDir()
	path := filepath.Join(dir, "mail.log")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	conf := fmt.Sprintf("  - {file: %s}\ntraps: [trap@example.org]\nbig_senders: false\n", path)
	a := startAgent(t, dir, conf)
	a.awaitStatus("reading", func(s *control.Status) bool { return len(s.Inputs) == 1 && s.Inputs[0].State == "following" })
	began := time.Now()
	written := make(chan error, 1)
	go func() { written <- appendLines(path, n) }()

	client := control.NewClient(filepath.Join(dir, "sock"), time.Minute)
	var took []time.Duration
	freed := map[string]bool{}
	for i := 0; ; i += 7919 {
		who := agenttest.Attacker(i % n).String()
		at := time.Now()
		var done control.Done
		if err := client.Post(t.Context(), "/v1/unblock", control.UnblockRequest{Prefixes: []string{who}}, &done); err != nil {
			t.Fatal(err)
		}
		took = append(took, time.Since(at))
		freed[who] = true
		if s, err := a.status(); err == nil && s.Inputs[0].Lines >= uint64(n) {
			break
		}
	}
	if err := <-written; err != nil {
		t.Fatal(err)
	}
	read := time.Since(began)
	memory := a.memory()
	at := time.Now()
	if err := a.end(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	slices.Sort(took)
	t.Logf("%d attackers: read after %s, ended after %s, memory %s; %d answers: half within %s, the slowest %s",
		n, read.Round(time.Millisecond), time.Since(at).Round(time.Millisecond), memory, len(took), took[len(took)/2], took[len(took)-1])

	a = startAgent(t, dir, conf)
	a.awaitStatus(fmt.Sprintf("%d blocks", n-len(freed)), func(s *control.Status) bool { return s.Blocks.Blocks == n-len(freed) })
}

func appendLines(path string, n int) error {
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	for from := 0; from < n; from += 1000 {
		if _, err := f.Write(append(bytes.Join(agenttest.AttackLines(from, min(1000, n-from)), []byte("\n")), '\n')); err != nil {
			return err
		}
	}
	return nil
}

// memory returns the memory of the agent: its own, and that of the mapped state file.
func (a *agentProcess) memory() string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", a.cmd.Process.Pid))
	var words []string
	for line := range strings.Lines(string(b)) {
		if strings.HasPrefix(line, "RssAnon") || strings.HasPrefix(line, "RssFile") {
			words = append(words, strings.Join(strings.Fields(line), " "))
		}
	}
	return strings.Join(words, ", ")
}
