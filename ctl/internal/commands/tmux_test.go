package commands

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// tmuxPane is a tmux terminal that runs a shell.
type tmuxPane struct {
	*testing.T
	socket string
}

func newTmuxPane(t *testing.T, width, height int, env ...string) *tmuxPane {
	t.Helper()
	testenv.Require(t, testenv.Program("tmux"))
	p := &tmuxPane{t, filepath.Join(t.TempDir(), "tmux")}

	args := []string{"-f", "/dev/null", "new-session", "-d", "-x", fmt.Sprint(width), "-y", fmt.Sprint(height)}
	for _, e := range append(env, "PS1=ready> ", "TZ=UTC", "LC_ALL=C.UTF-8") {
		args = append(args, "-e", e)
	}
	p.tmux(append(args, "bash", "--norc", "--noprofile")...)
	t.Cleanup(func() { p.tmux("kill-server") })

	p.waitFor("the shell is ready", func(s string) bool { return strings.Contains(s, "ready>") })
	return p
}

func (p *tmuxPane) tmux(args ...string) string {
	p.Helper()
	out, err := exec.Command("tmux", append([]string{"-u", "-S", p.socket}, args...)...).CombinedOutput()
	if err != nil {
		p.Fatalf("tmux %q: %v\n%s", args, err, out)
	}
	return string(out)
}

func (p *tmuxPane) sendKeys(keys ...string) {
	p.Helper()
	p.tmux(append([]string{"send-keys"}, keys...)...)
}

func (p *tmuxPane) capture() string {
	p.Helper()
	return p.tmux("capture-pane", "-p")
}

// captureWithScrollback returns the contents of the screen, including the lines that have scrolled off the top.
func (p *tmuxPane) captureWithScrollback() string {
	p.Helper()
	return p.tmux("capture-pane", "-p", "-S", "-")
}

// waitFor waits until ok returns true for the contents of the screen, and returns those contents.
func (p *tmuxPane) waitFor(what string, ok func(screen string) bool) string {
	p.Helper()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		s := p.capture()
		if ok(s) {
			return s
		}
		if time.Now().After(end) {
			p.Fatalf("timed out waiting until %s\n%s", what, s)
		}
	}
}

func (p *tmuxPane) waitForText(text string) string {
	p.Helper()
	return p.waitFor("it shows "+text, func(s string) bool { return strings.Contains(s, text) })
}

// sendSignal sends a signal to the program that runs in the pane.
func (p *tmuxPane) sendSignal(name string) {
	p.Helper()
	_, err := os.Stat("/proc/thread-self/children")
	testenv.Require(p, testenv.KernelFeature("child processes in /proc", err, os.ErrNotExist))

	shell := strings.TrimSpace(p.tmux("display-message", "-p", "#{pane_pid}"))
	children, err := os.ReadFile(filepath.Join("/proc", shell, "task", shell, "children"))
	if err != nil {
		p.Fatal(err)
	}
	if out, err := exec.Command("kill", "-"+name, strings.TrimSpace(string(children))).CombinedOutput(); err != nil {
		p.Fatalf("sending SIG%s: %v: %s", name, err, out)
	}
}
