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
	pager, isChosen := os.LookupEnv("PAGER")
	if !isChosen {
		pager = "less"
	}

	usePager := pager != "" && pager != "cat"
	if !usePager || !t.runPager(pager, text, isChosen) {
		_, _ = io.WriteString(t.file, text)
	}
}

// runPager pipes text into the shell command pager, and reports whether the pager could be run. It passes on the error
// output only if the user has chosen the pager, so that a missing default pager causes no message.
func (t *terminal) runPager(pager, text string, isChosen bool) bool {
	// The terminal sends SIGINT to the pager too, which may use it to cancel a search. Only SIGTERM ends both.
	defer signals.DelayExit()()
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
		cmd.Env = append(os.Environ(), "LESS=FRX")
	}
	_ = cmd.Run()

	// Without a shell, no process is started. The shell exits with 126 or 127 if it cannot run the pager.
	code := cmd.ProcessState.ExitCode()
	return cmd.ProcessState != nil && code != 126 && code != 127
}
