package e2e

import (
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestUnblockWorksWithoutAgent checks that blocks stay in effect while the agent is dead or hung, that an operator can
// still inspect and remove them, and that the agent picks up those changes afterwards.
func TestUnblockWorksWithoutAgent(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	one := netip.MustParseAddr("198.18.1.1")
	other := netip.MustParseAddr("198.18.1.2")
	inside := netip.MustParseAddr("198.18.2.7")
	r.mustCtl("block", one.String())
	r.mustCtl("block", other.String())
	r.mustCtl("block", "198.18.2.0/24")
	where := []string{"--pins", r.pinDir, "--state-dir", r.dir}
	expectOutput := func(want string, args ...string) {
		t.Helper()
		if out := r.mustCtl(append(args, where...)...); !strings.Contains(out, want) {
			t.Errorf("%v does not print %q:\n%s", args, want, out)
		}
	}
	drops := func(when string, want map[netip.Addr]bool) {
		t.Helper()
		for a, drop := range want {
			if r.connectTimesOut(a, mxAddr) != drop {
				t.Errorf("%s: %s is dropped: %v, want %v", when, a, !drop, drop)
			}
		}
	}
	r.kill()
	expectOutput("is BLOCKED", "why", one.String())
	expectOutput("198.18.2.0/24", "list")
	expectOutput("is unblocked", "unblock", one.String(), inside.String())
	drops("without an agent", map[netip.Addr]bool{one: false, inside: false, other: true, netip.MustParseAddr("198.18.2.8"): true})
	r.start()
	drops("after the agent has restarted", map[netip.Addr]bool{one: false, inside: false, other: true, netip.MustParseAddr("198.18.2.8"): true})

	r.freeze()
	expectOutput("is unblocked", "unblock", other.String())
	drops("while the agent hangs", map[netip.Addr]bool{other: false})
	if err := r.agent.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	r.eventually("the resumed agent has applied the unblock", func() bool { return !r.why(other).Decision.Drop })
	drops("after the agent has resumed", map[netip.Addr]bool{other: false})
}
