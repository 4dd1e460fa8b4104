package commands

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
)

// runInPTY runs a command as the session leader on a pseudo-terminal, types input, and returns the terminal's output.
func runInPTY(t *testing.T, input, command string, args ...string) string {
	t.Helper()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skip("skipped: cannot create a pseudo-terminal: ", err)
	}
	defer screen.Close()
	n, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	tty, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skip("skipped: cannot create a pseudo-terminal: ", err)
	}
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
		t.Errorf("%s %q: %v", command, args, err)
	}
	return shown.String()
}

// TestNetworkBlockPromptsOnlyInteractively checks that blocking a network with known senders prompts an interactive
// user, but not a script that runs on a terminal.
func TestNetworkBlockPromptsOnlyInteractively(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "sock")
	l, err := control.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	d := newFakeAgent()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- control.NewServer(d, slog.New(slog.DiscardHandler)).Run(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	blocked := func() bool { return d.table.Decide(netip.MustParsePrefix("192.0.2.1/32"), fixedNow).Drop }

	shown := runInPTY(t, "n\n", "mxshieldctl", "--socket", socket, "block", "192.0.2.0/24")
	if !strings.Contains(shown, "Mail from 2 senders") || !strings.Contains(shown, "Nothing was blocked.") || blocked() {
		t.Errorf("interactive, with the reply no: blocked %v\n%s", blocked(), shown)
	}
	shown = runInPTY(t, "n\n", "sh", "-c", `mxshieldctl --socket "$1" block 192.0.2.0/24; exit $?`, "sh", socket)
	if !strings.Contains(shown, "Mail from 2 senders") || strings.Contains(shown, "[Y/n]") || !blocked() {
		t.Errorf("in a script: blocked %v\n%s", blocked(), shown)
	}
}
