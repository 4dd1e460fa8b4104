package daemon

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// wantRunError checks that the run command fails with the given flags.
func wantRunError(t *testing.T, flags string, wantCode int, wantText string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // stops an agent that starts nevertheless
	defer cancel()

	var out agenttest.LogBuffer
	if code := run(ctx, strings.Fields("mxshield-agent run "+flags), &out, &out); code != wantCode {
		t.Errorf("run %s: exit code %d, want %d", flags, code, wantCode)
	}
	wantContains(t, "output of run "+flags, out.String(), wantText)
}

func TestRunRejectsInvalidFlags(t *testing.T) {
	t.Chdir(t.TempDir())
	for flags, want := range map[string]string{
		"mail.log":                         "use --log mail.log",
		"--dir=":                           "--dir needs a path",
		"--dir --stdin":                    "--dir needs a path",
		"--dir " + strings.Repeat("d", 93): "longer than 93 bytes",
		"--dir d --log=":                   "--log needs a path",
		"--dir d --log a --log ./a":        "duplicate log input",
		"--dir d --log a --log *":          "is also matched by",
		"--dir d --interface --dry-run":    "--interface needs a name",
		"--dir d --interface a/b":          "invalid interface name",
	} {
		// The invalid level is checked last. It keeps an agent from starting if the flags are wrongly accepted.
		wantRunError(t, "--log-level none "+flags, exitUsage, want)
	}
}

func TestMisplacedFlagGetsHint(t *testing.T) {
	var out agenttest.LogBuffer
	if code := run(t.Context(), []string{"mxshield-agent", "--dry-run"}, &out, &out); code != exitUsage {
		t.Errorf("exit code %d, want %d", code, exitUsage)
	}
	wantContains(t, "output", out.String(), "mxshield-agent run --dry-run")
}

func TestFlagsOverrideConfig(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	text := fmt.Sprintf("dry_run: false\nlogs: none\ndns: {resolvers: [%q]}\n", agenttest.EmptyDNS(t))
	writeFile(t, "conf.yaml", text)
	writeFile(t, "a,b.log", "line\n")
	writeFile(t, "c.log", "line\n")

	args := strings.Fields("mxshield-agent run --config conf.yaml --dry-run --interface nosuch0 " +
		"--log a,b.log --log c.log --dir new/it's$x")
	var out agenttest.LogBuffer
	agenttest.Go(t, func(ctx context.Context) { run(ctx, args, &out, &out) })
	awaitOutput := func(want string) {
		agenttest.Eventually(t, "the agent prints "+want, func() bool { return strings.Contains(out.String(), want) })
	}
	awaitOutput(fmt.Sprintf("`kill -HUP %d`", os.Getpid()))

	// A shell must pass the paths in the printed command unchanged.
	_, command, _ := strings.Cut(out.String(), "mxshieldctl --dir")
	command, _, _ = strings.Cut(command, "\n")
	got, err := exec.Command("sh", "-c", "echo"+command).Output()
	own := filepath.Join(dir, "new/it's$x")
	want := own + " status\n"
	if string(got) != want {
		t.Errorf("the printed command has the arguments %q (error %v), want %q", got, err, want)
	}

	// A reload reports no change of an overridden key.
	writeFile(t, "conf.yaml", text+"allow: [192.0.2.1]\ninterfaces: [nosuch1]\n")
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	awaitOutput("config reloaded")
	wantContains(t, "log", out.String(), `"config reloaded; applied: allow"`)

	agent := agentProcess{t: t, socket: filepath.Join(own, "control.sock")}
	agent.awaitStatus("a dry run that has read both logs", func(s *control.Status) bool {
		return s.DryRun && len(s.Inputs) == 2 && s.Inputs[0].Lines == 1 && s.Inputs[1].Lines == 1
	})
}

func TestAgentStopsWhenItsTerminalCloses(t *testing.T) {
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	testenv.Require(t, testenv.Feature("pseudo-terminals", err))
	defer screen.Close()
	unlockErr := unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0)
	number, numberErr := unix.IoctlGetUint32(int(screen.Fd()), unix.TIOCGPTN)
	terminal, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err := errors.Join(unlockErr, numberErr, err); err != nil {
		t.Fatalf("cannot open a terminal: %v", err)
	}
	defer terminal.Close()

	t.Chdir(t.TempDir())
	writeFile(t, "conf.yaml", fmt.Sprintf("logs: none\ndns: {resolvers: [%q]}\n", agenttest.EmptyDNS(t)))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	agent := exec.CommandContext(ctx, "/proc/self/exe", "-test.run=^TestAgentChild$")
	agent.Env = append(os.Environ(), "AGENT_TEST_RUN=--config=conf.yaml\n--dry-run\n--dir=.")
	agent.Stderr = terminal
	agent.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true, Ctty: unix.Stderr}
	if err := agent.Start(); err != nil {
		t.Fatal(err)
	}
	terminal.Close() // so that reading ends if the agent exits

	lines := bufio.NewScanner(screen)
	awaitLine := func(want string) {
		for !strings.Contains(lines.Text(), want) {
			if !lines.Scan() {
				t.Fatalf("the agent exited, want it to print %q", want)
			}
		}
	}

	// While the terminal is open, SIGHUP reloads the config.
	awaitLine("kill -HUP")
	if err := agent.Process.Signal(unix.SIGHUP); err != nil {
		t.Fatal(err)
	}
	awaitLine("config reloaded")

	screen.Close()
	if err := agent.Wait(); err != nil {
		t.Errorf("after its terminal was closed, the agent ended with %v, want a clean stop", err)
	}
}

func TestPermissionErrorsSuggestFlags(t *testing.T) {
	for _, cause := range []error{os.ErrPermission, hint.Add(bpf.ErrPermission, "run as root")} {
		err := suggestSeparateAgent(cause)
		wantContains(t, "hint", hint.Of(err), hint.Of(cause), "run --dry-run --log FILE --dir DIR")
		if code := exitCodeOf(err); code != exitPermission {
			t.Errorf("exit code for %q = %d, want %d", err, code, exitPermission)
		}
	}
}

// enterEmptyHost reruns the test in new mount and network namespaces, where the default paths are empty. It returns
// true in that process, and false in the original one after the other has ended.
func enterEmptyHost(t *testing.T) bool {
	testenv.Require(t, testenv.Kernel)
	if os.Getenv("AGENT_TEST_EMPTY_HOST") == "" {
		cmd := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "AGENT_TEST_EMPTY_HOST=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("the test failed in its namespaces: %v\n%s", err, out)
		}
		return false
	}

	mounts := map[string]string{"/etc": "tmpfs", "/run": "tmpfs", "/var/lib": "tmpfs", "/sys/fs/bpf": "bpf"}
	for dir, kind := range mounts {
		if err := unix.Mount(kind, dir, kind, 0, ""); err != nil {
			t.Fatalf("mount %s: %v", dir, err)
		}
	}
	t.Chdir("/run")
	writeFile(t, "/etc/resolv.conf", "nameserver 127.0.0.1\n")
	agenttest.LinkUp(t, "lo")
	agenttest.Veth(t, "mx0")
	agenttest.LinkUp(t, "mx0")
	return true
}

// onlyAttachment returns the attachment of a pin directory, which must have exactly one.
func onlyAttachment(t *testing.T, pins string) bpf.Attachment {
	t.Helper()
	list, err := bpf.Attachments(pins)
	if len(list) != 1 {
		t.Fatalf("Attachments(%s) = %v, %v, want one", pins, list, err)
	}
	return list[0]
}

func TestDirHoldsPins(t *testing.T) {
	if !enterEmptyHost(t) {
		return
	}

	const pins = "/run/own/bpf/pins"
	runOnce := func() uint32 {
		agent := startAgentWithFlags(t, "own/control.sock", "--dir=own", "--log=mail.log", "--interface=mx0")
		agent.awaitRunning()
		agent.stop()
		return onlyAttachment(t, pins).LinkID
	}
	first := runOnce()
	if second := runOnce(); second != first {
		t.Errorf("the link after a restart is %d, want %d as before", second, first)
	}

	if _, err := bpf.Off(pins, true); err != nil {
		t.Errorf("cannot purge the pins: %v", err)
	}
}

func TestFlagsDoNotDisturbInstalledAgent(t *testing.T) {
	if !enterEmptyHost(t) {
		return
	}

	// Start an agent as systemd does.
	if err := os.Mkdir(filepath.Dir(config.DefaultPath), 0o750); err != nil {
		t.Fatal(err)
	}
	writeFile(t, "cluster.key", "MDEyMzQ1Njc4OWFiY2RlZmdoaWprbG1ub3BxcnN0dXY=\n")
	writeFile(t, config.DefaultPath, `interfaces: [mx0]
logs: [{syslog: "udp:127.0.0.1:5514"}]
metrics: 127.0.0.1:9725
cluster: {name: installed, bind: 127.0.0.1, key_file: /run/cluster.key}
`)
	t.Setenv("STATE_DIRECTORY", control.DefaultStateDir)
	t.Setenv("NOTIFY_SOCKET", "/run/notify")
	installed := startAgentWithFlags(t, control.DefaultSocket, "--log-level=warn")
	installed.awaitRunning()
	attachment := onlyAttachment(t, bpf.DefaultPins)

	writeFile(t, "listener.yaml", "metrics: 127.0.0.1:9725\n")
	writeFile(t, "default-pins.yaml", "state: /run/own/state.db\nsocket: /run/own/control.sock\n")
	tryFlags := func() {
		t.Setenv("NOTIFY_SOCKET", "")
		for _, flags := range []string{
			"--dry-run",
			"--log mail.log",
			"--dry-run --dir " + control.DefaultStateDir,
			"--dry-run --dir own --config ../etc/mxshield/mxshield.yaml",
			"--dry-run --dir own --config listener.yaml",
			"--dry-run --config default-pins.yaml",
			"--interface mx0 --dir own",
		} {
			wantRunError(t, flags, exitUsage, "the installed agent")
		}

		t.Setenv("NOTIFY_SOCKET", "/run/notify") // a shell in a container has the environment of its service
		separate := startAgentWithFlags(t, "own/control.sock",
			"--dry-run", "--dir=own", "--log=mail.log", "--interface=mx0")
		if status := separate.awaitRunning(); status.Cluster != nil {
			t.Errorf("the separate agent has the cluster %+v, want none", status.Cluster)
		}
		if err := separate.client().Post(t.Context(), "/v1/off", control.OffRequest{}, &control.Done{}); err != nil {
			t.Errorf("cannot switch the separate agent off: %v", err)
		}
		separate.stop()

		if diff := cmp.Diff(attachment, onlyAttachment(t, bpf.DefaultPins)); diff != "" {
			t.Errorf("the installed filter has changed (-want +got):\n%s", diff)
		}
	}
	snapshot := func() string {
		out, err := exec.Command("find", control.DefaultStateDir, "/run/mxshield", "-printf", `%p %i %T@\n`).Output()
		if err != nil {
			t.Fatalf("cannot list the installed agent's files: %v", err)
		}
		return string(out)
	}

	backupPath := filepath.Join(control.DefaultStateDir, backupName)
	agenttest.Eventually(t, "the config has a backup", func() bool { return exists(backupPath) })
	tryFlags()
	backup, _ := os.ReadFile(backupPath)
	wantContains(t, "backup of the installed config", string(backup), "name: installed")
	if status := installed.awaitRunning(); status.Off != nil || status.Cluster == nil {
		t.Errorf("the installed agent has the status %+v, want it on and in its cluster", status)
	}

	// A stopped agent holds no locks, and its filter remains attached.
	installed.stop()
	before := snapshot()
	tryFlags()
	if diff := cmp.Diff(before, snapshot()); diff != "" {
		t.Errorf("the installed agent's files have changed (-want +got):\n%s", diff)
	}
}

// Without systemd, an installed agent is one that has run without flags.
func TestInstalledAgentIsRecognizedByItsState(t *testing.T) {
	if !enterEmptyHost(t) {
		return
	}
	runOnce := func(socket string, flags ...string) {
		agent := startAgentWithFlags(t, socket, flags...)
		agent.awaitRunning()
		agent.stop()
	}

	// As long as none is installed, flags may use the default paths again and again.
	runOnce(control.DefaultSocket, "--dry-run", "--log=mail.log")
	runOnce(control.DefaultSocket, "--dry-run", "--log=mail.log")

	// The state of those dry runs does not keep an agent with --dir from dropping packets.
	runOnce("first/control.sock", "--dir=first", "--log=mail.log", "--interface=mx0")

	// A stopped dry run has neither pins nor a socket, like any agent after a reboot.
	writeFile(t, "service.yaml", "dry_run: true\nlogs: none\n")
	runOnce(control.DefaultSocket, "--config=service.yaml")
	wantRunError(t, "--dry-run --log mail.log", exitUsage, "belongs to the installed agent")
	wantRunError(t, "--interface mx0 --dir own", exitUsage, "next to the installed agent")

	writeFile(t, "own.yaml", "state: /run/own/state.db\nsocket: /run/own/sock\npins: /run/own/pins\n")
	runOnce("own/sock", "--config=own.yaml", "--dry-run", "--log=mail.log")
}
