package commands

import (
	"io"
	"os"
	"os/exec"
	"strings"
)

// page shows a long text on a terminal as git does: through $PAGER, which gets the options of less that show a short text at once.
func (t *terminal) page(text string) {
	pager, set := os.LookupEnv("PAGER")
	if !set {
		pager = "less"
	}
	if pager != "" && pager != "cat" {
		cmd := exec.Command("sh", "-c", pager)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(text), t.file, os.Stderr
		cmd.Env = os.Environ()
		if os.Getenv("LESS") == "" {
			cmd.Env = append(cmd.Env, "LESS=FRX")
		}
		if !set {
			cmd.Stderr = nil // nobody asked for less, which may be missing
		}
		err := cmd.Run()
		if code := cmd.ProcessState.ExitCode(); err == nil || code != 126 && code != 127 { // the shell's for a command that it cannot run
			return
		}
	}
	_, _ = io.WriteString(t.file, text)
}
