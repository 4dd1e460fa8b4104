package commands

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
)

// An operator may open a file for the hook, as in `mxshieldctl watch -- ./hook 3>log`.
func TestHookInheritsOtherDescriptorsBesideThePortsFile(t *testing.T) {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	logFD, err := unix.FcntlInt(log.Fd(), unix.F_DUPFD, 0) // unlike log, the copy stays open across exec
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(logFD)

	ports, err := createPortsFile()
	if err != nil {
		t.Fatal(err)
	}
	defer ports.Close()
	if err := ports.update(&control.WatchPorts{MX: []uint16{25, 2525}}); err != nil {
		t.Fatal(err)
	}

	hook := exec.Command("sh", "-c", fmt.Sprintf(`cat "$MXSHIELD_PORTS_FILE" >/proc/self/fd/%d`, logFD))
	ports.passTo(hook)
	if output, err := hook.CombinedOutput(); err != nil {
		t.Fatalf("the hook failed: %v\n%s", err, output)
	}

	const want = "mx 25 2525\nexempt\n"
	if got, _ := os.ReadFile(log.Name()); string(got) != want {
		t.Errorf("the hook wrote %q, want %q", got, want)
	}
}
