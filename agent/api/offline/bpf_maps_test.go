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

// openWithPins opens a new Agent on the state file and the pinned BPF maps, as each command of mxshieldctl does.
func openWithPins(t *testing.T, dir, pins string) *Agent {
	t.Helper()
	a, err := Open(dir, pins, "ann (uid 7)")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	return a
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

	// Both blocks are explained and listed.
	for p, want := range map[netip.Prefix]string{
		saved:   "because it tried to send mail to nonexistent recipients",
		unsaved: "the eBPF filter drops its packets, but the state file has no record of the reason",
	} {
		why := mustWhy(t, openWithPins(t, dir, pins), p)
		if !why.Decision.Drop {
			t.Errorf("Why(%s) = %q, want a block", p, why.Words)
		}
		if !strings.Contains(why.Words, want) {
			t.Errorf("Why(%s) = %q, want it to contain %q", p, why.Words, want)
		}
	}
	agent := openWithPins(t, dir, pins)
	if list := agent.List(block.Query{Limit: 10}); list.Total != 2 {
		t.Errorf("List = %+v, want 2 blocks", list)
	}
	if n := agent.Dropped(); n != 0 {
		t.Errorf("Dropped() = %d, want 0 while no program is attached", n)
	}

	// An unblock reaches the kernel at once.
	agent = openWithPins(t, dir, pins)
	if _, err := agent.Unblock("", blocked, time.Hour, ""); err != nil {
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
		why := mustWhy(t, openWithPins(t, dir, pins), p)
		if why.Decision.Drop {
			t.Errorf("after unblocking, Why(%s) = %q, want no block", p, why.Words)
		}
	}

	// A new block is not enforced, and the result reports that.
	added := mustPrefix("198.18.0.4/32")
	agent = openWithPins(t, dir, pins)
	result, err := agent.Block("", added, time.Hour, false, "")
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

// TestChangeOfPortsIsReportedAsUnenforced checks the changes that need other ports in an existing kernel rule.
func TestChangeOfPortsIsReportedAsUnenforced(t *testing.T) {
	pins := filepath.Join(mountBPFFS(t), "pins")
	shield, err := bpf.Open(bpf.Options{Pins: pins, Interfaces: []string{"none"}, MaxExact: 1000, MaxCIDRs: 1000})
	if err != nil {
		t.Fatal("BPF is unavailable:", err)
	}
	defer shield.Close()

	kernel := openWithPins(t, newStateDir(t), pins).kernel
	client := mustPrefix("198.18.0.9/32")
	until := time.Now().Add(time.Hour)
	scopes := []uint8{bpf.ScopeMX, bpf.ScopeAll}
	for _, stored := range scopes {
		if err := shield.Set(client, stored, until); err != nil {
			t.Fatal(err)
		}
		for _, wanted := range scopes {
			err := kernel.Set(client, wanted, until)
			if isEnforced := err == nil; isEnforced != (wanted == stored) {
				t.Errorf("Set of scope %d over scope %d = %v", wanted, stored, err)
			}
		}
	}
}

// TestWhyNamesBothBlocksOfAddressInNetwork covers an address that the kernel drops on port 25, inside a network whose
// block of all ports still waits for the agent.
func TestWhyNamesBothBlocksOfAddressInNetwork(t *testing.T) {
	dir := newStateDir(t)
	pins := filepath.Join(mountBPFFS(t), "pins")
	shield, err := bpf.Open(bpf.Options{Pins: pins, Interfaces: []string{"none"}, MaxExact: 1000, MaxCIDRs: 1000})
	if err != nil {
		t.Fatal("BPF is unavailable:", err)
	}
	defer shield.Close()

	client := mustPrefix("198.18.0.1/32") // blocked automatically in the state file
	if err := shield.Set(client, bpf.ScopeMX, time.Now().Add(time.Hour)); err != nil {
		t.Fatal(err)
	}
	const forever = false
	if _, err := openWithPins(t, dir, pins).Block("", mustPrefix("198.18.0.0/24"), time.Hour, forever, ""); err != nil {
		t.Fatalf("Block: %v", err)
	}

	why := mustWhy(t, openWithPins(t, dir, pins), client)
	for _, want := range []string{"is BLOCKED as part of 198.18.0.0/24 on all", "only the MX ports are closed"} {
		if !strings.Contains(why.Headline, want) {
			t.Errorf("the headline is %q, want it to contain %q", why.Headline, want)
		}
	}
}

// TestAnswersFollowLongestMatch checks the answers about a client for which the saved entries and the kernel disagree.
func TestAnswersFollowLongestMatch(t *testing.T) {
	defer func(was time.Duration) { handoverTimeout = was }(handoverTimeout)
	handoverTimeout = 0 // the test holds the maps like a hung agent

	for _, tt := range []struct{ network, client, neighbor string }{
		{"198.18.7.0/24", "198.18.7.7/32", "198.18.7.8/32"},
		{"2001:db8:7::/48", "2001:db8:7:7::7/128", "2001:db8:7:8::7/128"},
	} {
		t.Run(tt.network, func(t *testing.T) {
			dir := newStateDir(t)
			pins := filepath.Join(mountBPFFS(t), "pins")
			options := bpf.Options{Pins: pins, Interfaces: []string{"none"}, MaxExact: 1000, MaxCIDRs: 1000}
			shield, err := bpf.Open(options)
			if err != nil {
				t.Fatal("BPF is unavailable:", err)
			}
			defer shield.Close()

			network, client, neighbor := mustPrefix(tt.network), mustPrefix(tt.client), mustPrefix(tt.neighbor)
			mustSucceed := func(_ any, err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			wantDrop := func(when string, p netip.Prefix, want bool) {
				t.Helper()
				agent := openWithPins(t, dir, pins)
				if why := mustWhy(t, agent, p); why.Decision.Drop != want {
					t.Errorf("%s: Why(%s) = %q, want a drop: %t", when, p, why.Words, want)
				}
				if got := agent.Decide(p).Drop; got != want {
					t.Errorf("%s: Decide(%s).Drop = %t, want %t", when, p, got, want)
				}
			}

			const forever = true
			mustSucceed(nil, shield.Set(network, bpf.ScopeAll, time.Time{}))
			mustSucceed(openWithPins(t, dir, pins).Block("", network, 0, forever, ""))
			mustSucceed(openWithPins(t, dir, pins).Allow("", client, 0, forever, ""))
			mustSucceed(openWithPins(t, dir, pins).Disallow("", client))
			wantDrop("with an exception", client, false)
			wantDrop("beside an exception", neighbor, true)

			mustSucceed(openWithPins(t, dir, pins).Block("", client, 0, forever, ""))
			wantDrop("with a queued block", client, false)
			if blocks, total := openWithPins(t, dir, pins).Inside(network, 10); total != 0 {
				t.Errorf("Inside(%s) = %v, want no block", network, blocks)
			}

			mustSucceed(openWithPins(t, dir, pins).Unblock("", []netip.Prefix{network}, 0, ""))
			wantDrop("after an unblock", neighbor, false)
			mustSucceed(nil, shield.Set(block.SourceOf(neighbor.Addr(), block.SourceBits6), bpf.ScopeMX, time.Time{}))
			wantDrop("with an unsaved block", neighbor, true)
		})
	}
}
