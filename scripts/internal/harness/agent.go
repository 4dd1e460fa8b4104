//go:build linux

package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// An Agent is an mxshield-agent that runs as root on a host of a lab.
type Agent struct {
	Path      string // the binary
	Host      *lab.Host
	Dir       string          // for the config, the state and agent.log; must be in the lab's directory
	ServerBin string          // optional directory with the mail server's commands
	Client    *control.Client // set by Configure

	cmd *exec.Cmd
}

// Configure creates the agent's directory, a private BPF file system and a config file. The config makes the agent read
// mailLog and query the DNS server resolver. extra is appended to it as YAML, and all other keys keep their defaults.
func (a *Agent) Configure(mailLog, resolver, extra string) error {
	bpfDir := filepath.Join(a.Dir, "bpf")
	if err := os.MkdirAll(bpfDir, 0o700); err != nil {
		return err
	}
	if err := unix.Mount("bpf", bpfDir, "bpf", 0, ""); err != nil {
		return fmt.Errorf("mount a BPF file system: %w", err)
	}

	a.Client = control.NewClient(filepath.Join(a.Dir, "sock"), 10*time.Second)
	config := fmt.Sprintf(`state: %[1]s/state.db
socket: %[1]s/sock
pins: %[1]s/bpf/mxshield
dns: {resolvers: [%[2]s]}
logs: [{file: %[3]q}]
`, a.Dir, resolver, mailLog)
	return os.WriteFile(filepath.Join(a.Dir, "conf.yaml"), []byte(config+extra), 0o644)
}

// LogPath returns the file that has the output of all of the agent's runs.
func (a *Agent) LogPath() string { return filepath.Join(a.Dir, "agent.log") }

// Start starts the agent's process and waits until its status passes the check.
func (a *Agent) Start(ctx context.Context, check func(control.Status) error) error {
	log, err := os.OpenFile(a.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()

	a.cmd = a.Host.Command(a.Path, "--config", filepath.Join(a.Dir, "conf.yaml"))
	a.cmd.Stdout = log
	a.cmd.Stderr = log
	a.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // for its own share of CPU time; see RunIsolated
	if a.ServerBin != "" {
		a.cmd.Env = append(os.Environ(), "PATH="+a.ServerBin+":"+os.Getenv("PATH"))
	}
	if err := a.cmd.Start(); err != nil {
		return err
	}

	err = Await(ctx, "the agent is ready", func() error {
		status, err := a.Status(ctx)
		if err != nil {
			return err
		}
		return check(status)
	})
	if err != nil {
		text, _ := os.ReadFile(a.LogPath())
		tail := text[max(0, len(text)-500):]
		return fmt.Errorf("%w; its log ends with %q", err, tail)
	}
	return nil
}

// Stop sends SIGTERM to the running agent and waits until it has exited.
func (a *Agent) Stop() error {
	if err := a.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	if err := a.cmd.Wait(); err != nil {
		return fmt.Errorf("stop the agent: %w", err)
	}
	return nil
}

// PID returns the process ID of the agent, or 0 if it is not running.
func (a *Agent) PID() int {
	if a.cmd == nil || a.cmd.ProcessState != nil {
		return 0
	}
	return a.cmd.Process.Pid
}

// Status returns the status of the running agent.
func (a *Agent) Status(ctx context.Context) (control.Status, error) {
	var s control.Status
	err := a.Client.Get(ctx, "/v1/status", nil, &s)
	return s, err
}

// VerifyLogRead returns an error unless the agent has read the whole mail log.
func VerifyLogRead(s control.Status) error {
	if len(s.Inputs) != 1 || s.Inputs[0].State != "following" || s.Inputs[0].Lag > 0 {
		return fmt.Errorf("it has not read the mail log: %+v", s.Inputs)
	}
	return nil
}
