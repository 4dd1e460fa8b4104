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

	"github.com/mxshield/mxshield/agent/lib/signals"
)

// showInPager displays text through $PAGER, which defaults to less. If there is no pager, it prints text directly.
func (t *terminal) showInPager(text string) {
	pager, isChosen := os.LookupEnv("PAGER")
	if !isChosen {
		pager = "less"
	}

	usePager := pager != "" && pager != "cat"
	if usePager && t.runPager(pager, text, isChosen) {
		return
	}
	_, _ = io.WriteString(t.file, text)
}

// runPager pipes text into the shell command pager, and reports whether the pager could be run. It passes on the error
// output only if the user has chosen the pager, so that a missing default pager causes no message.
func (t *terminal) runPager(pager, text string, isChosen bool) bool {
	// The terminal sends SIGINT to the pager too, which may use it to cancel a search. Only SIGTERM ends both.
	release := signals.DelayExit()
	defer release()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	cmd := exec.CommandContext(ctx, "sh", "-c", pager)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = time.Second
	cmd.Stdin = strings.NewReader(text)
	cmd.Stdout = t.file
	if isChosen {
		cmd.Stderr = os.Stderr
	}
	if os.Getenv("LESS") == "" {
		// Make less exit if the text fits the screen (F), show bold type (R), and leave the text visible (X).
		cmd.Env = append(os.Environ(), "LESS=FRX")
	}
	_ = cmd.Run()

	// ProcessState is nil if there is no shell. The shell has two exit codes for a command that it cannot run.
	const notExecutable, notFound = 126, 127
	code := cmd.ProcessState.ExitCode()
	return cmd.ProcessState != nil && code != notExecutable && code != notFound
}
