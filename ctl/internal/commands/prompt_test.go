package commands

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// openPTY creates a pseudo-terminal. A program uses tty, and the test types into and reads from screen.
func openPTY(t *testing.T) (screen, tty *os.File) {
	t.Helper()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	testenv.Require(t, testenv.Feature("pseudo-terminals", err))
	t.Cleanup(func() { screen.Close() })

	// Get the number of the other end, unlock it and open it.
	number, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	tty, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	return screen, tty
}

// runInPTY runs a command as the session leader on a pseudo-terminal, types input, and returns the terminal's output.
func runInPTY(t *testing.T, input, command string, args ...string) string {
	t.Helper()
	screen, tty := openPTY(t)

	cmd := exec.Command(command, args...)
	cmd.Stdin = tty
	cmd.Stdout = tty
	cmd.Stderr = tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	tty.Close()

	if _, err := io.WriteString(screen, input); err != nil {
		t.Fatal(err)
	}
	var shown bytes.Buffer
	_, _ = io.Copy(&shown, screen) // The read fails when the command closes the terminal.
	if err := cmd.Wait(); err != nil {
		t.Errorf("running %s %q: %v", command, args, err)
	}
	return shown.String()
}

// TestNetworkBlockPromptsOnlyInteractively checks that blocking a network with known senders prompts an interactive
// user, but not a script that runs on a terminal.
func TestNetworkBlockPromptsOnlyInteractively(t *testing.T) {
	agent := newFakeAgent()
	socket := serveAgent(t, agent)

	// The fake agent knows two senders in 192.0.2.0/24.
	shown := runInPTY(t, "n\n", "mxshieldctl", "--socket", socket, "block", "192.0.2.0/24")
	wantContains(t, "interactive output", shown, "Mail from 2 senders", "Nothing was blocked.")
	if agent.isBlocked("192.0.2.1") {
		t.Error("the network was blocked although the user replied no")
	}

	// The trailing exit keeps the shell from replacing itself with mxshieldctl.
	shown = runInPTY(t, "n\n", "sh", "-c", `mxshieldctl --socket "$1" block 192.0.2.0/24; exit $?`, "sh", socket)
	wantContains(t, "output in a script", shown, "Mail from 2 senders")
	wantLacks(t, "output in a script", shown, "[Y/n]")
	if !agent.isBlocked("192.0.2.1") {
		t.Error("the network is not blocked, want a script to block it without a prompt")
	}
}

func TestBlockPromptDefaultsToYes(t *testing.T) {
	for reply, want := range map[string]bool{
		"y\n": true, "YES\n": true, "\n": true, "": true,
		"n\n": false, "no\n": false, "what\n": false,
	} {
		if got := promptDefaultYes(strings.NewReader(reply), io.Discard, time.Minute); got != want {
			t.Errorf("promptDefaultYes with the reply %q = %t, want %t", reply, got, want)
		}
	}

	silent, end := io.Pipe()
	defer end.Close()
	if !promptDefaultYes(silent, io.Discard, time.Millisecond) {
		t.Error("a prompt that timed out did not default to yes")
	}
}
