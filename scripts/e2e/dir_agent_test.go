//go:build linux

package e2e

import (
	"bufio"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// dirClient is the client that only the agent with --dir blocks.
var dirClient = netip.MustParseAddr("198.18.1.1")

// A dirRig adds an agent with --dir to a rig, whose own agent stands for the installed one. Its commands run in a
// private mount namespace, because other tests would report the mount.
type dirRig struct {
	*rig
	namespacePID int
}

func newDirRig(t *testing.T, mode string) *dirRig {
	t.Helper()
	r := newRigWithoutMTA(t, noLogConfig+"attach: "+mode+"\n")

	const script = "for dir in /run /var/lib /sys/fs/bpf; do mount -t tmpfs empty $dir; done; echo; exec cat"
	holder := r.host.Command("unshare", "--mount", "sh", "-ec", script)
	stdin, err := holder.StdinPipe()
	mustSucceed(t, err)
	stdout, err := holder.StdoutPipe()
	mustSucceed(t, err)
	mustSucceed(t, holder.Start())
	t.Cleanup(func() {
		stdin.Close()
		_ = holder.Wait()
	})

	_, err = bufio.NewReader(stdout).ReadString('\n')
	mustSucceed(t, err)
	return &dirRig{rig: r, namespacePID: holder.Process.Pid}
}

// command returns a shell command in which mxshieldctl addresses the installed agent, and $DIR needs quoting.
func (r *dirRig) command(script string) *exec.Cmd {
	cmd := exec.CommandContext(r.t.Context(),
		"nsenter", "--mount", "--net", fmt.Sprint("--target=", r.namespacePID), "sh", "-ec", script)
	cmd.Env = []string{
		"PATH=" + r.binDir + ":" + os.Getenv("PATH"),
		"DIR=/run/it's mine",
		"CONFIG=" + filepath.Join(r.dir, "conf.yaml"),
		"MXSHIELD_SOCKET=" + filepath.Join(r.dir, "sock"),
		"MXSHIELD_PINS=" + r.pinDir,
		"MXSHIELD_STATE_DIR=" + r.dir,
	}
	return cmd
}

// run runs a shell command, checks its exit code and returns its output.
func (r *dirRig) run(wantCode int, script string) string {
	r.t.Helper()
	cmd := r.command(script)
	out, _ := cmd.CombinedOutput()
	if code := cmd.ProcessState.ExitCode(); code != wantCode {
		r.t.Fatalf("%s: exit code %d, want %d\n%s", script, code, wantCode, out)
	}
	return string(out)
}

// startDirAgent starts an agent in $DIR that blocks dirClient. stop interrupts it and returns its output.
func (r *dirRig) startDirAgent() (stop func() string) {
	r.t.Helper()
	var out strings.Builder
	agent := r.command(`exec mxshield-agent run --config "$CONFIG" --dir "$DIR"`)
	agent.Stderr = &out
	mustSucceed(r.t, agent.Start())
	r.eventually("the agent responds", func() bool { return r.command(`mxshieldctl status --dir "$DIR"`).Run() == nil })
	r.run(0, `mxshieldctl block --dir "$DIR" `+dirClient.String())

	return func() string {
		mustSucceed(r.t, agent.Process.Signal(os.Interrupt))
		mustSucceed(r.t, agent.Wait())
		return out.String()
	}
}

// runSuggestedPurge runs the purge command in a message.
func (r *dirRig) runSuggestedPurge(message string) {
	r.t.Helper()
	command := regexp.MustCompile(`mxshieldctl --dir .* off --purge`).FindString(message)
	if command == "" {
		r.t.Fatalf("want a command that removes the filter in:\n%s", message)
	}
	r.run(0, command)
}

func (r *dirRig) expectDropped(when string, want bool) {
	r.t.Helper()
	if got := r.connectTimesOut(dirClient, mxAddr); got != want {
		r.t.Errorf("%s: the client is dropped: %v, want %v", when, got, want)
	}
}

func TestFilterOfDirAgentIsReportedAndRemoved(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runAlone(t) // the mount namespace would keep the file systems of other tests mounted

	const warning = "the separate filter of an agent with --dir"
	for _, mode := range []string{"auto", "clsact", "generic", "native"} { // auto is tcx if the kernel has it
		t.Run(mode, func(t *testing.T) {
			r := newDirRig(t, mode)

			// The filter of a running agent is reported to others, and stays.
			stop := r.startDirAgent()
			expectLacks(t, "its status", r.run(0, `mxshieldctl --socket "$DIR/control.sock" status`), warning)
			out := r.run(1, "mxshieldctl off")
			expectContains(t, "off", out, warning)
			expectLacks(t, "off", out, "filtering is off")
			stop()
			r.expectDropped("after the agent has stopped", true)
			expectLacks(t, "its offline status", r.run(3, `mxshieldctl --dir "$DIR" status`), warning)

			// It is reported with and without an installed agent, which can start because it is off.
			expectContains(t, "status without an agent", r.run(3, "mxshieldctl status"), warning)
			r.start()
			for command, code := range map[string]int{
				"status -o json 2>/dev/null":         0,
				"status --check 2>/dev/null":         2,
				"list":                               0,
				"why -o json 198.18.1.1 2>/dev/null": 0,
				"why 198.18.1.1":                     0,
				"unblock 198.18.1.1":                 0,
				"unblock --exit-code 198.18.1.1":     1,
				"allow add --exit-code 198.18.1.1":   1,
			} {
				expectContains(t, command, r.run(code, "mxshieldctl "+command), warning)
			}
			r.run(0, "mxshieldctl off")
			r.expectDropped("after off", false)
			expectLacks(t, "status after off", r.run(0, "mxshieldctl status"), warning)
			r.run(0, `rm -r "$DIR"`)

			// The agent's last message names a command that leaves nothing behind.
			stop = r.startDirAgent()
			r.runSuggestedPurge(stop())
			r.expectDropped("after the suggested command", false)
			r.run(0, `rm -r "$DIR"`)
		})
	}

	t.Run("unprivileged user and restart", func(t *testing.T) {
		r := newDirRig(t, "auto")
		r.run(0, `mkdir -m 700 "$DIR"; install "$(command -v mxshieldctl)" /run/ctl`)
		expectWarning := func(after string, want bool) {
			t.Helper()
			out := r.run(0, after+"; setpriv --reuid=65534 --regid=65534 --clear-groups /run/ctl status || true")
			if got := strings.Contains(out, warning); got != want {
				t.Errorf("after %q, the user is warned: %t, want %t\n%s", after, got, want, out)
			}
		}

		stop := r.startDirAgent()
		expectWarning(`mxshieldctl --dir "$DIR" off`, false)
		expectWarning(`mxshieldctl --dir "$DIR" on`, true)
		stop()
		expectWarning(`mxshieldctl --dir "$DIR" off`, false)
		expectWarning(`mxshieldctl --dir "$DIR" on`, true)

		r.run(0, "mxshieldctl off")
		stop = r.startDirAgent()
		r.expectDropped("after off and a restart", false)
		expectWarning("true", false)
		stop()
	})

	t.Run("similar pins", func(t *testing.T) {
		r := newDirRig(t, "auto")
		r.run(0, `mkdir -p "$DIR/bpf"; mount -t bpf bpf "$DIR/bpf"`)
		stop := r.startDirAgent()
		expectContains(t, "status", r.run(3, "mxshieldctl status"), warning)

		// With its socket elsewhere, it is like an agent whose config names these pins.
		r.run(0, `mv "$DIR/control.sock" /run/sock`)
		expectLacks(t, "its status", r.run(0, "mxshieldctl --socket /run/sock status"), warning)
		stop()
	})

	t.Run("deleted directory", func(t *testing.T) {
		r := newDirRig(t, "clsact")
		stop := r.startDirAgent()
		stop()
		r.run(0, `umount "$DIR/bpf"; rm -r "$DIR"`)
		r.runSuggestedPurge(r.run(1, "mxshieldctl off"))
		r.expectDropped("after the suggested command", false)
		r.run(1, `test -e "$DIR"`)
	})

	t.Run("symbolic link", func(t *testing.T) {
		r := newDirRig(t, "clsact")
		r.run(0, `mkdir /run/real; ln -s real "$DIR"`)
		stop := r.startDirAgent()
		stop()
		r.run(0, "mxshieldctl --dir /run/real off --purge; rm -r /run/real")
		r.expectDropped("after off", false)
	})
}
