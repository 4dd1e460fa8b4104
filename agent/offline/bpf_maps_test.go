package offline

import (
	"errors"
	"net/netip"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/bpf"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// mountBPFFS mounts a BPF file system that is visible only to the calling thread, and returns its path.
func mountBPFFS(t *testing.T) string {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	dir := t.TempDir()
	runtime.LockOSThread() // The thread is never unlocked, so it exits with the test.
	if err := errors.Join(unix.Unshare(unix.CLONE_NEWNS), unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""), unix.Mount("bpf", dir, "bpf", 0, "")); err != nil {
		t.Fatal("cannot mount a BPF file system:", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

// TestAgentListsAndEndsKernelBlocks checks that the blocks in the BPF maps can be explained and ended while the agent
// is hung.
func TestAgentListsAndEndsKernelBlocks(t *testing.T) {
	dir := newStateDir(t)
	pins := filepath.Join(mountBPFFS(t), "pins")
	shield, err := bpf.Open(bpf.Options{Pins: pins, Interfaces: []string{"none"}, MaxExact: 1000, MaxCIDRs: 1000})
	if err != nil {
		t.Fatal("BPF is unavailable:", err)
	}
	defer shield.Close()
	until := time.Now().Add(time.Hour)
	for _, p := range []string{"198.18.0.1/32", "198.18.0.3/32"} { // Only the first is in the state file.
		if err := shield.Set(mustPrefix(p), bpf.ScopeMX, until); err != nil {
			t.Fatal(err)
		}
	}
	reopen := func() *Agent {
		t.Helper()
		a, err := Open(dir, pins, "ann (uid 7)")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(a.Close)
		return a
	}
	for p, want := range map[string]string{
		"198.18.0.1/32": "because it tried to send mail to nonexistent recipients", "198.18.0.3/32": "the eBPF filter drops its packets, but the state file has no record of the reason",
	} {
		if w, err := reopen().Why(mustPrefix(p)); err != nil || !w.Decision.Drop || !strings.Contains(w.Words, want) {
			t.Errorf("%s: %+v, %v", p, w, err)
		}
	}
	if l := reopen().List(block.Query{Limit: 10}); l.Total != 2 {
		t.Errorf("list: %+v", l)
	}
	if n := reopen().Dropped(); n != 0 {
		t.Errorf("Dropped() = %d, want 0 while no program is attached", n)
	}
	if _, err := reopen().Unblock("", []netip.Prefix{mustPrefix("198.18.0.1/32"), mustPrefix("198.18.0.3/32")}, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	for _, p := range []string{"198.18.0.1/32", "198.18.0.3/32"} {
		if r, found, err := shield.Lookup(mustPrefix(p)); err != nil || !found || r.Until.After(time.Now().Add(time.Second)) {
			t.Errorf("after unblocking %s, the kernel has %+v, %v, %v", p, r, found, err)
		}
		if w, _ := reopen().Why(mustPrefix(p)); w.Decision.Drop {
			t.Errorf("after unblocking %s, Why returns: %s", p, w.Words)
		}
	}
	// A new block is not enforced, and the result reports that.
	r, err := reopen().Block("", mustPrefix("198.18.0.4/32"), time.Hour, false, "")
	if err != nil || r.Unenforced == "" {
		t.Errorf("block: %+v, %v", r, err)
	}
	if _, found, _ := shield.Lookup(mustPrefix("198.18.0.4/32")); found {
		t.Error("a new block reached the kernel without an agent")
	}
}
