package daemon

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
)

// TestAgentChild is not a real test. Other tests run it to get an agent in a separate process that they can kill.
func TestAgentChild(t *testing.T) {
	conf := os.Getenv("AGENT_TEST_RUN")
	if conf == "" {
		return // this is not the child process of another test
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if code := run(ctx, []string{"mxshield-agent", "--config", conf, "run"}, os.Stdout, os.Stderr); code != 0 {
		t.Errorf("exit %d", code)
	}
}

// An agentProcess is an agent in dry-run mode that runs in a child process.
type agentProcess struct {
	t      *testing.T
	dir    string
	state  string
	cmd    *exec.Cmd
	output tailBuffer
}

func startAgent(t *testing.T, dir, logs string) *agentProcess {
	t.Helper()
	return startAgentAt(t, dir, filepath.Join(dir, "state.db"), logs)
}

func startAgentAt(t *testing.T, dir, state, logs string) *agentProcess {
	t.Helper()
	conf := filepath.Join(dir, "conf.yaml")
	text := fmt.Sprintf("logs:\n%sdry_run: true\nweights: {unknown_recipient: 2, auth_failure: 2}\nstate: %s\nsocket: %s/sock\npins: %s/pins\ndns: {resolvers: [%q]}\n", logs, state, dir, dir, agenttest.EmptyDNS(t))
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	a := &agentProcess{
		t:     t,
		dir:   dir,
		state: state,
		cmd:   exec.Command(self, "-test.run=^TestAgentChild$", "-test.timeout=0"),
	}
	a.cmd.Env = append(os.Environ(), "AGENT_TEST_RUN="+conf)
	a.cmd.Stdout, a.cmd.Stderr = &a.output, &a.output
	if err := a.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.signalAndWait(syscall.SIGKILL) })
	return a
}

// signalAndWait sends s to the process and waits for it to exit.
func (a *agentProcess) signalAndWait(s os.Signal) error {
	if a.cmd.ProcessState != nil {
		return nil
	}
	_ = a.cmd.Process.Signal(s)
	return a.cmd.Wait()
}

func (a *agentProcess) status() (s control.Status, err error) {
	err = control.NewClient(filepath.Join(a.dir, "sock"), 5*time.Second).Get(context.Background(), "/v1/status", nil, &s)
	return s, err
}

// awaitStatus polls the status until ok returns true.
func (a *agentProcess) awaitStatus(what string, ok func(*control.Status) bool) control.Status {
	a.t.Helper()
	deadline := time.Now().Add(30 * time.Second)
	for {
		s, err := a.status()
		if err == nil && ok(&s) {
			return s
		}
		if time.Now().After(deadline) {
			a.t.Fatalf("timed out waiting for status (%s): %v, %+v\n%s", what, err, s.Inputs, a.output.b)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// A tailBuffer keeps the last 1200 bytes written to it.
type tailBuffer struct{ b []byte }

func (l *tailBuffer) Write(p []byte) (int, error) {
	l.b = append(l.b, p...)
	if cut := len(l.b) - 1200; cut > 0 {
		l.b = append(l.b[:0], l.b[cut:]...)
	}
	return len(p), nil
}
