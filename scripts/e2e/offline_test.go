package e2e

import (
	"net/netip"
	"strings"
	"syscall"
	"testing"
)

// TestWithoutAnAgent: what is blocked stays blocked without an agent, people see it and end it, and the next agent knows.
func TestWithoutAnAgent(t *testing.T) {
	r := bareRig(t, noLog)
	r.start()
	one, other, inside := netip.MustParseAddr("198.18.1.1"), netip.MustParseAddr("198.18.1.2"), netip.MustParseAddr("198.18.2.7")
	r.must("block", one.String())
	r.must("block", other.String())
	r.must("block", "198.18.2.0/24")
	where := []string{"--pins", r.pins, "--state-dir", r.dir}
	ask := func(want string, args ...string) {
		t.Helper()
		if out := r.must(append(args, where...)...); !strings.Contains(out, want) {
			t.Errorf("%v does not say %q:\n%s", args, want, out)
		}
	}
	drops := func(when string, want map[netip.Addr]bool) {
		t.Helper()
		for a, drop := range want {
			if r.timesOut(a, mx) != drop {
				t.Errorf("%s: %s is dropped: %v, want %v", when, a, !drop, drop)
			}
		}
	}
	r.kill()
	ask("is BLOCKED", "why", one.String())
	ask("198.18.2.0/24", "list")
	ask("is unblocked", "unblock", one.String(), inside.String())
	drops("without an agent", map[netip.Addr]bool{one: false, inside: false, other: true, netip.MustParseAddr("198.18.2.8"): true})
	r.start()
	drops("with the next one", map[netip.Addr]bool{one: false, inside: false, other: true, netip.MustParseAddr("198.18.2.8"): true})

	r.freeze()
	ask("is unblocked", "unblock", other.String())
	drops("while the agent hangs", map[netip.Addr]bool{other: false})
	if err := r.agent.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	r.eventually("the agent that hung knows", func() bool { return !r.why(other).Decision.Drop })
	drops("when it goes on", map[netip.Addr]bool{other: false})
}
