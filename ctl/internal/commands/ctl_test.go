package commands

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

var update = flag.Bool("update", false, "rewrite the expected output in testdata")

// nobodyID is the user and group ID of the user nobody.
const nobodyID = 65534

func TestMain(m *testing.M) {
	findDirFilters = func(string) []bpf.DirFilter { return nil }
	livenessTimeout = time.Minute // on a busy machine, the agents of parallel tests can stall for seconds

	program := func() { os.Exit(run(context.Background(), os.Args, os.Stdout, os.Stderr)) }
	testscript.Main(m, map[string]func(){
		"mxshieldctl":   program,
		"panicking-top": runPanickingTop,
		// No test may query the host's real fail2ban.
		"fail2ban-client": runFakeFail2banClient,
		// This variant of mxshieldctl has short timeouts, for tests with a hung agent.
		"impatient": func() {
			slowRequestTimeout, livenessTimeout = 50*time.Millisecond, 50*time.Millisecond
			program()
		},
		// This variant of mxshieldctl runs unprivileged, even if root runs the tests.
		"nobody": func() {
			os.Args[0] = "mxshieldctl" // hints repeat this name
			if testenv.Root.IsMet() {
				err := errors.Join(syscall.Setgroups(nil), syscall.Setgid(nobodyID), syscall.Setuid(nobodyID))
				if err != nil {
					panic(err)
				}
			}
			program()
		},
	})
}

// TestCommandScripts runs the scenarios in testdata/script against a real control server and block table, without a
// kernel or mail log.
func TestCommandScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:           filepath.Join("testdata", "script"),
		UpdateScripts: *update,
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"denied": runWithoutSocketAccess,
			"exits":  runWithExitCode,
		},
		Setup: func(env *testscript.Env) error { return setUpScript(t, env) },
	})
}

// setUpScript starts the agents of one script, and creates its files and environment variables.
func setUpScript(t *testing.T, env *testscript.Env) error {
	socket := filepath.Join(env.WorkDir, "sock")
	env.Setenv("MXSHIELD_TEST_KEEP_ENV", "1") // the commands of a script are copies of the test program
	env.Setenv("TZ", "UTC")
	env.Setenv("MXSHIELD_SOCKET", socket)
	env.Setenv("MXSHIELD_PINS", filepath.Join(env.WorkDir, "pins")) // Never use the host's real pins.
	env.Setenv("MXSHIELD_STATE_DIR", filepath.Join(env.WorkDir, "state"))

	// This list is long enough to become a feed.
	var long bytes.Buffer
	for i := range feedThreshold + 1 {
		fmt.Fprintf(&long, "198.18.%d.%d\n", i/256, i%256)
	}
	if err := os.WriteFile(filepath.Join(env.WorkDir, "long"), long.Bytes(), 0o600); err != nil {
		return err
	}

	// This socket simulates a hung agent: the kernel accepts connections, but nothing responds.
	hung, err := control.Listen(filepath.Join(env.WorkDir, "hangs"))
	if err != nil {
		return err
	}
	env.Defer(func() { hung.Close() })

	l, err := control.Listen(socket)
	if err != nil {
		return err
	}
	env.Defer(startServer(t, newControlServer(newFakeAgent()), l))
	return nil
}

// runWithExitCode implements the script command "exits CODE COMMAND...", which runs a command and requires the given
// exit code.
func runWithExitCode(ts *testscript.TestScript, _ bool, args []string) {
	err := ts.Exec(args[1], args[2:]...)

	got := "0"
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		got = strconv.Itoa(exit.ExitCode())
	}
	if want := args[0]; got != want {
		ts.Fatalf("exit code %s, want %s", got, want)
	}
}

// runWithoutSocketAccess runs a command that has no permission to open the control socket. Because root bypasses file
// permissions, the thread that starts the command, and only that thread, drops the capabilities for it.
func runWithoutSocketAccess(ts *testscript.TestScript, _ bool, args []string) {
	runtime.LockOSThread() // The thread is never unlocked, so it exits with its goroutine.

	sock := filepath.Join(ts.Getenv("WORK"), "sock")
	ts.Check(os.Chmod(sock, 0))
	defer func() { ts.Check(os.Chmod(sock, 0o660)) }()
	if testenv.Root.IsMet() {
		for _, c := range []uintptr{unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH} {
			ts.Check(unix.Prctl(unix.PR_CAPBSET_DROP, c, 0, 0, 0))
		}
	}

	if ts.Exec(args[0], args[1:]...) == nil {
		ts.Fatalf("the command succeeded without access to the socket")
	}
}

// A runResult is the outcome of one run of mxshieldctl.
type runResult struct {
	code           int
	stdout, stderr string
}

// runCtl runs mxshieldctl with args in this process.
func runCtl(t *testing.T, args ...string) runResult {
	var stdout, stderr bytes.Buffer
	code := run(t.Context(), append([]string{"mxshieldctl"}, args...), &stdout, &stderr)
	return runResult{code, stdout.String(), stderr.String()}
}

// runCommandLine runs the words of line against the agent at socket.
func runCommandLine(t *testing.T, socket, line string) runResult {
	return runCtl(t, append([]string{"--socket", socket}, strings.Fields(line)...)...)
}

// mustRunCtl runs mxshieldctl with args, requires success, and returns standard output.
func mustRunCtl(t *testing.T, args ...string) string {
	t.Helper()
	got := runCtl(t, args...)
	if got.code != exitOK {
		t.Fatalf("mxshieldctl %q: exit %d with %q, want success", args, got.code, got.stderr)
	}
	return got.stdout
}

func newTestApp() *cli.App { return newCtl(io.Discard, io.Discard).newApp() }

// wantContains checks that text, which what describes, contains all parts.
func wantContains(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%s: want %q in:\n%s", what, part, text)
		}
	}
}

// wantLacks checks that text, which what describes, contains none of parts.
func wantLacks(t *testing.T, what, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if strings.Contains(text, part) {
			t.Errorf("%s: want no %q in:\n%s", what, part, text)
		}
	}
}
