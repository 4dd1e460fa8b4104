package daemon

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/health/healthtest"
)

// run runs the program in the process of the test, which a hung agent must not replace.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return runProgram(ctx, args, stdout, stderr, func(*slog.Logger, string) { panic("the agent hangs") })
}

// TestAgentChild is not a real test. Other tests run it to get an agent in a separate process that they can kill.
func TestAgentChild(t *testing.T) {
	args := os.Getenv("AGENT_TEST_RUN") // one argument on each line
	if args == "" {
		return // this is not the child process of another test
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if code := run(ctx, strings.Split("mxshield-agent\nrun\n"+args, "\n"), os.Stdout, os.Stderr); code != 0 {
		t.Errorf("the agent exited with code %d, want 0", code)
	}
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// appendFile appends text to a file, which it creates if necessary.
func appendFile(t *testing.T, path, text string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	if _, err := f.WriteString(text); err != nil {
		t.Fatal(err)
	}
}

// wantContains checks that text contains each of the parts.
func wantContains(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%s = %q, want it to contain %q", what, text, part)
		}
	}
}

// An agentProcess is an agent in dry-run mode that runs in a child process.
type agentProcess struct {
	t      *testing.T
	socket string
	state  string
	cmd    *exec.Cmd
	output tailBuffer
}

// startAgent starts an agent that keeps its files in dir. logs holds the YAML items of its logs key.
func startAgent(t *testing.T, dir, logs string) *agentProcess {
	t.Helper()
	return startAgentAt(t, dir, filepath.Join(dir, "state.db"), logs)
}

// startAgentAt is like startAgent, with the state file at another path.
func startAgentAt(t *testing.T, dir, state, logs string) *agentProcess {
	t.Helper()
	const format = `dry_run: true
weights: {unknown_recipient: 2, auth_failure: 2}
state: %[1]s
socket: %[2]s/sock
pins: %[2]s/pins
dns: {resolvers: [%[3]q]}
`
	a := startAgentWithConfig(t, dir, "logs:\n"+logs+fmt.Sprintf(format, state, dir, agenttest.EmptyDNS(t)))
	a.state = state
	return a
}

// startAgentWithConfig starts an agent whose config must put the control socket at dir/sock.
func startAgentWithConfig(t *testing.T, dir, text string) *agentProcess {
	t.Helper()
	conf := filepath.Join(dir, "conf.yaml")
	writeFile(t, conf, text)
	return startAgentWithFlags(t, filepath.Join(dir, "sock"), "--config", conf)
}

// startAgentWithFlags starts an agent whose flags must result in the given control socket.
func startAgentWithFlags(t *testing.T, socket string, flags ...string) *agentProcess {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	a := &agentProcess{t: t, socket: socket}
	a.cmd = exec.Command(self, "-test.run=^TestAgentChild$", "-test.timeout=0")
	a.cmd.Env = append(os.Environ(), "AGENT_TEST_RUN="+strings.Join(flags, "\n"))
	a.cmd.Stdout = io.MultiWriter(&a.output, healthtest.WatchPanics(t))
	a.cmd.Stderr = a.cmd.Stdout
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

// stop ends the agent with SIGTERM, and checks that it exits successfully.
func (a *agentProcess) stop() {
	a.t.Helper()
	if err := a.signalAndWait(syscall.SIGTERM); err != nil {
		a.t.Fatalf("stopping the agent: %v\n%s", err, a.output.b)
	}
}

func (a *agentProcess) client() *control.Client {
	return control.NewClient(a.socket, 30*time.Second)
}

func (a *agentProcess) status() (s control.Status, err error) {
	err = a.client().Get(context.Background(), "/v1/status", nil, &s)
	return s, err
}

func (a *agentProcess) why(prefix string) (w control.Why, err error) {
	err = a.client().Get(context.Background(), "/v1/why", url.Values{"prefix": {prefix}}, &w)
	return w, err
}

// awaitStatus polls the status until ok returns true.
func (a *agentProcess) awaitStatus(what string, ok func(*control.Status) bool) control.Status {
	a.t.Helper()
	return a.awaitStatusWithin(30*time.Second, what, ok)
}

func (a *agentProcess) awaitStatusWithin(
	timeout time.Duration, what string, ok func(*control.Status) bool,
) control.Status {
	a.t.Helper()
	deadline := time.Now().Add(timeout)
	for {
		s, err := a.status()
		if err == nil && ok(&s) {
			return s
		}
		if time.Now().After(deadline) {
			a.t.Fatalf("timed out waiting for status (%s): %v, %d blocks, %+v\n%s",
				what, err, s.Blocks.Blocks, s.Inputs, a.output.b)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// awaitRunning waits until the agent responds, and returns its status.
func (a *agentProcess) awaitRunning() control.Status {
	a.t.Helper()
	return a.awaitStatus("running", func(*control.Status) bool { return true })
}

// hasReadBothLogs reports whether the agent has read lines from both files that match its only log pattern. The status
// lists the pattern first, and then its files.
func hasReadBothLogs(s *control.Status) bool {
	return len(s.Inputs) == 3 && s.Inputs[1].Lines > 0 && s.Inputs[2].Lines > 0
}

// A tailBuffer keeps the last 1200 bytes written to it.
type tailBuffer struct{ b []byte }

func (tb *tailBuffer) Write(p []byte) (int, error) {
	tb.b = append(tb.b, p...)
	if cut := len(tb.b) - 1200; cut > 0 {
		tb.b = append(tb.b[:0], tb.b[cut:]...)
	}
	return len(p), nil
}
