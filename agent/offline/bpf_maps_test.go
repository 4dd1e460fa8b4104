package offline

import (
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
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		t.Fatal("cannot create a mount namespace:", err)
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		t.Fatal("cannot make the mounts private:", err)
	}

	if err := unix.Mount("bpf", dir, "bpf", 0, ""); err != nil {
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

	saved := mustPrefix("198.18.0.1/32")
	unsaved := mustPrefix("198.18.0.3/32") // missing from the state file
	blocked := []netip.Prefix{saved, unsaved}
	for _, p := range blocked {
		if err := shield.Set(p, bpf.ScopeMX, time.Now().Add(time.Hour)); err != nil {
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

	// Both blocks are explained and listed.
	for p, want := range map[netip.Prefix]string{
		saved:   "because it tried to send mail to nonexistent recipients",
		unsaved: "the eBPF filter drops its packets, but the state file has no record of the reason",
	} {
		if why := mustWhy(t, reopen(), p); !why.Decision.Drop || !strings.Contains(why.Words, want) {
			t.Errorf("Why(%s) = %q, Drop = %t, want a block with %q", p, why.Words, why.Decision.Drop, want)
		}
	}
	if list := reopen().List(block.Query{Limit: 10}); list.Total != 2 {
		t.Errorf("List = %+v, want 2 blocks", list)
	}
	if n := reopen().Dropped(); n != 0 {
		t.Errorf("Dropped() = %d, want 0 while no program is attached", n)
	}

	// An unblock reaches the kernel at once.
	if _, err := reopen().Unblock("", blocked, time.Hour, ""); err != nil {
		t.Fatalf("Unblock: %v", err)
	}
	for _, p := range blocked {
		rule, found, err := shield.Lookup(p)
		if err != nil {
			t.Fatal(err)
		}
		if !found || rule.Until.After(time.Now().Add(time.Second)) {
			t.Errorf("after unblocking %s, the kernel has %+v (found: %t), want an expired rule", p, rule, found)
		}
		if why := mustWhy(t, reopen(), p); why.Decision.Drop {
			t.Errorf("after unblocking, Why(%s) = %q, want no block", p, why.Words)
		}
	}

	// A new block is not enforced, and the result reports that.
	added := mustPrefix("198.18.0.4/32")
	result, err := reopen().Block("", added, time.Hour, false, "")
	if err != nil {
		t.Fatalf("Block: %v", err)
	}
	if result.Unenforced == "" {
		t.Errorf("Block = %+v, want Unenforced to be set", result)
	}
	if _, found, _ := shield.Lookup(added); found {
		t.Error("a new block reached the kernel without an agent")
	}
}
