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

// atTerminal runs a command at a terminal, as the first of its session, with this answer typed in. It returns what the terminal shows.
func atTerminal(t *testing.T, answer, command string, args ...string) string {
	t.Helper()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skip("skipped: no terminal can be made: ", err)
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
		t.Skip("skipped: no terminal can be made: ", err)
	}
	cmd := exec.Command(command, args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	tty.Close()
	if _, err := io.WriteString(screen, answer); err != nil {
		t.Fatal(err)
	}
	var shown bytes.Buffer
	_, _ = io.Copy(&shown, screen) // it ends with an error when the command has closed the terminal
	if err := cmd.Wait(); err != nil {
		t.Errorf("%s %q: %v", command, args, err)
	}
	return shown.String()
}

// TestAskedAtATerminal: who types a block of a network with known senders is asked. A script is not, even if it runs at a terminal.
func TestAskedAtATerminal(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "sock")
	l, err := control.Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	d := newDesk()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- control.NewServer(d, slog.New(slog.DiscardHandler)).Run(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	blocked := func() bool { return d.table.Decide(netip.MustParsePrefix("192.0.2.1/32"), frozen).Drop }

	shown := atTerminal(t, "n\n", "mxshieldctl", "--socket", socket, "block", "192.0.2.0/24")
	if !strings.Contains(shown, "Mail of 2 senders") || !strings.Contains(shown, "Nothing was blocked.") || blocked() {
		t.Errorf("typed, and the answer is no: blocked %v\n%s", blocked(), shown)
	}
	shown = atTerminal(t, "n\n", "sh", "-c", `mxshieldctl --socket "$1" block 192.0.2.0/24; exit $?`, "sh", socket)
	if !strings.Contains(shown, "Mail of 2 senders") || strings.Contains(shown, "[Y/n]") || !blocked() {
		t.Errorf("in a script: blocked %v\n%s", blocked(), shown)
	}
}
