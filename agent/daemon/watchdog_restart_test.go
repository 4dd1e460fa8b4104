package daemon

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/lib/privsep"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// These environment variables control TestHungChild.
const (
	hungConfigEnv = "HUNG_TEST_CONFIG" // path of the config
	hungDeleteEnv = "HUNG_TEST_DELETE" // file to delete before the restart
	restartedEnv  = "HUNG_TEST_RESTARTED"
)

// TestHungChild is not a real test. It restarts its process as a hung agent does, and then describes the process.
func TestHungChild(t *testing.T) {
	configPath := os.Getenv(hungConfigEnv)
	if configPath == "" {
		return // this is not the child process of another test
	}

	if os.Getenv(restartedEnv) != "" {
		status, _ := os.ReadFile("/proc/self/status")
		input, _ := io.ReadAll(os.Stdin)
		fmt.Printf("restarted\n%sInput:\t%s\n", status, input)
		return
	}

	// The restart happens on a thread that has started a child process.
	runtime.LockOSThread()
	if err := privsep.Command(t.Context(), "true").Run(); err != nil {
		t.Fatal(err)
	}
	_ = os.Remove(os.Getenv(hungDeleteEnv))
	t.Setenv(restartedEnv, "1")
	restartHungAgent(slog.New(slog.NewTextHandler(os.Stderr, nil)), configPath)
}

// hungChildCommand returns a command that runs TestHungChild from a copy of the test program, which any user can run.
func hungChildCommand(t *testing.T, configPath string) *exec.Cmd {
	t.Helper()
	dir := t.TempDir()
	program := filepath.Join(dir, "hung-agent")

	// If this process wrote the copy, a child of a parallel test could inherit the open file, and exec would fail.
	const script = `cp "$0" "$1/hung-agent" && chmod 755 "$1/hung-agent" "$1" "$1/.."`
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("sh", "-c", script, self, dir).CombinedOutput(); err != nil {
		t.Fatalf("copying the test program: %v\n%s", err, out)
	}

	cmd := exec.Command(program, "-test.run=^TestHungChild$")
	cmd.Env = append(os.Environ(), hungConfigEnv+"="+configPath)
	return cmd
}

// mustRestart runs the command of hungChildCommand, and returns its output.
func mustRestart(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "\nrestarted\n") {
		t.Fatalf("the process has not restarted: %v\n%s", err, out)
	}
	return string(out)
}

func TestRestartKeepsProcessNameAndInput(t *testing.T) {
	t.Parallel()
	cmd := hungChildCommand(t, os.DevNull)
	cmd.Stdin = strings.NewReader("a log line")

	out := mustRestart(t, cmd)
	wantContains(t, "the log", out, "the agent hangs", "daemon.TestHungChild(", "testing.(*M).Run(")
	wantContains(t, "the new process", out,
		"Name:\thung-agent\n", fmt.Sprintf("\nPid:\t%d\n", cmd.Process.Pid), "Input:\ta log line\n")
}

func TestRestartWorksAfterProgramIsDeleted(t *testing.T) {
	t.Parallel()
	cmd := hungChildCommand(t, os.DevNull)
	cmd.Env = append(cmd.Env, hungDeleteEnv+"="+cmd.Path)

	mustRestart(t, cmd)
	if exists(cmd.Path) {
		t.Errorf("%s exists, want it deleted", cmd.Path)
	}
}

func TestRestartKeepsCapabilitiesOfOtherUser(t *testing.T) {
	testenv.Require(t, testenv.Kernel)
	t.Parallel()
	const nobody = 65534
	cmd := hungChildCommand(t, os.DevNull)
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Credential:  &syscall.Credential{Uid: nobody, Gid: nobody},
		AmbientCaps: []uintptr{unix.CAP_NET_ADMIN},
	}

	got := regexp.MustCompile(`CapEff:.*`).FindString(mustRestart(t, cmd))
	if want := fmt.Sprintf("CapEff:\t%016x", 1<<unix.CAP_NET_ADMIN); got != want {
		t.Errorf("the new process has %q, want %q", got, want)
	}
}

func TestHungAgentExitsIfConfigIsPipe(t *testing.T) {
	t.Parallel()
	cmd := hungChildCommand(t, "/dev/stdin")
	cmd.Stdin = strings.NewReader("dry_run: true")

	out, err := cmd.CombinedOutput()
	if code := cmd.ProcessState.ExitCode(); code != exitFailed {
		t.Errorf("the process exited with code %d (%v), want %d", code, err, exitFailed)
	}
	wantContains(t, "the log", string(out), "cannot restart the agent", "the config is a pipe")
}
