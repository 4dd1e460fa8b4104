//go:build linux

package e2e

import (
	"net/netip"
	"strings"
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

	expectOutput := func(want string, args ...string) {
		t.Helper()
		expectContains(t, strings.Join(args, " "), r.mustCtlWithPaths(args...), want)
	}
	expectDrops := func(when string, want map[netip.Addr]bool) {
		t.Helper()
		for a, drop := range want {
			if r.connectTimesOut(a, mxAddr) != drop {
				t.Errorf("%s: %s is dropped: %v, want %v", when, a, !drop, drop)
			}
		}
	}

	// The agent is dead.
	r.kill()
	expectOutput("is BLOCKED", "why", one.String())
	expectOutput("198.18.2.0/24", "list")
	expectOutput("is unblocked", "unblock", one.String(), inside.String())
	want := map[netip.Addr]bool{one: false, inside: false, other: true, netip.MustParseAddr("198.18.2.8"): true}
	expectDrops("without an agent", want)

	r.start()
	expectDrops("after the agent has restarted", want)

	// The agent hangs.
	r.freeze()
	expectOutput("is unblocked", "unblock", other.String())
	expectDrops("while the agent hangs", map[netip.Addr]bool{other: false})

	r.resume()
	r.eventually("the resumed agent has applied the unblock", func() bool { return !r.why(other).Decision.Drop })
	expectDrops("after the agent has resumed", map[netip.Addr]bool{other: false})
}
