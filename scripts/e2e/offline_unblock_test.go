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

	first := netip.MustParseAddr("198.18.1.1")
	second := netip.MustParseAddr("198.18.1.2")
	inNetwork := netip.MustParseAddr("198.18.2.7")
	neighbor := netip.MustParseAddr("198.18.2.8")
	r.mustCtl("block", first.String())
	r.mustCtl("block", second.String())
	r.mustCtl("block", "198.18.2.0/24")

	expectOutput := func(want string, args ...string) {
		t.Helper()
		expectContains(t, strings.Join(args, " "), r.mustCtlWithPaths(args...), want)
	}
	expectDrops := func(when string, wantDropped map[netip.Addr]bool) {
		t.Helper()
		for a, want := range wantDropped {
			if got := r.connectTimesOut(a, mxAddr); got != want {
				t.Errorf("%s: %s is dropped: %v, want %v", when, a, got, want)
			}
		}
	}

	// The agent is dead.
	r.kill()
	expectOutput("is BLOCKED", "why", first.String())
	expectOutput("198.18.2.0/24", "list")
	out := r.mustCtlWithPaths("unblock", first.String(), inNetwork.String())
	expectContains(t, "unblock", out, "is unblocked")
	expectLacks(t, "unblock", out, "stay blocked")
	wantDropped := map[netip.Addr]bool{first: false, inNetwork: false, second: true, neighbor: true}
	expectDrops("without an agent", wantDropped)

	r.start()
	expectDrops("after the agent has restarted", wantDropped)

	// The agent hangs.
	r.freeze()
	expectOutput("is unblocked", "unblock", second.String())
	expectDrops("while the agent hangs", map[netip.Addr]bool{second: false})

	r.resume()
	r.eventually("the resumed agent has applied the unblock", func() bool { return !r.why(second).Decision.Drop })
	expectDrops("after the agent has resumed", map[netip.Addr]bool{second: false})
}
