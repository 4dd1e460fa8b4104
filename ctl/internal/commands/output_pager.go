package commands

import (
	"context"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/signals"
)

// showInPager displays text through $PAGER, as git does. Unless $LESS is set, it configures the less pager to print a
// short text without paging.
func (t *terminal) showInPager(text string) {
	pager, set := os.LookupEnv("PAGER")
	if !set {
		pager = "less"
	}
	if pager != "" && pager != "cat" {
		// The terminal sends SIGINT to the pager too, which may use it to cancel a search. Only SIGTERM ends both.
		defer signals.DelayExit()()
		ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
		defer stop()
		cmd := exec.CommandContext(ctx, "sh", "-c", pager)
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		cmd.WaitDelay = time.Second
		cmd.Stdin = strings.NewReader(text)
		cmd.Stdout = t.file
		cmd.Stderr = os.Stderr
		cmd.Env = os.Environ()
		if os.Getenv("LESS") == "" {
			cmd.Env = append(cmd.Env, "LESS=FRX")
		}
		if !set {
			cmd.Stderr = nil // The user did not choose this pager, so print no error if it is missing.
		}
		err := cmd.Run()
		// The shell exits with 126 or 127 if it cannot run the pager. Without a shell, no process is started.
		if code := cmd.ProcessState.ExitCode(); err == nil || cmd.ProcessState != nil && code != 126 && code != 127 {
			return
		}
	}
	_, _ = io.WriteString(t.file, text)
}
