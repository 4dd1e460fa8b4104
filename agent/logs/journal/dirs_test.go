package journal

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/logs/logtest"
)

// TestUnreadableJournalFileDetectsMissingPermission covers the case in which journalctl silently omits records that the
// caller may not read.
func TestUnreadableJournalFileDetectsMissingPermission(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "0123", "system.journal")
	must(t, os.Mkdir(filepath.Dir(name), 0o700))
	logtest.WriteAgedFile(t, name, nil, 0)
	if got := UnreadableFile([]string{dir, "/no/such"}); got != "" {
		t.Errorf("UnreadableFile = %q for a readable journal, want none", got)
	}

	must(t, os.Chmod(name, 0))
	result := make(chan string)
	go func() {
		// Without capabilities, root cannot read the file either. The thread stays locked, so it exits with the
		// goroutine.
		runtime.LockOSThread()
		var none [2]unix.CapUserData
		if err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]); err != nil {
			t.Errorf("drop capabilities: %v", err)
		}
		result <- UnreadableFile([]string{dir})
	}()
	if got := <-result; got != name {
		t.Errorf("UnreadableFile = %q, want %q", got, name)
	}
}
