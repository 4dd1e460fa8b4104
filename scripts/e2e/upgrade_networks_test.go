//go:build linux

package e2e

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestUpgradeFromRelease030KeepsNetworksBlocked connects from a blocked network throughout an upgrade and a
// downgrade. The two releases use different BPF maps in front of the prefix tries that hold the blocked networks.
func TestUpgradeFromRelease030KeepsNetworksBlocked(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	old := requireRelease(t, release030)
	r := newRigWithoutMTA(t, "")
	r.serveTCP(mxAddr.String(), func(c net.Conn) { c.Close() })
	current := r.binDir
	r.binDir = old
	r.start()

	network := "198.18.0.0/22"
	blocked := netip.MustParseAddr("198.18.1.7")
	exception := netip.MustParseAddr("198.18.2.7")
	r.mustCtl("block", network)
	r.mustCtl("allow", "add", exception.String())

	check := func(when string) {
		t.Helper()
		if !r.connectTimesOut(blocked, mxAddr) {
			t.Errorf("%s: %s connects, want it to be dropped", when, blocked)
		}
		if r.connectTimesOut(exception, mxAddr) {
			t.Errorf("%s: the allowlisted address %s is dropped, want it to connect", when, exception)
		}
	}
	check("before the upgrade")
	drops := r.why(blocked).Drops

	// No connection from the network succeeds while the agents change.
	ctx, cancel := context.WithCancel(t.Context())
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()
	probes.Go(func() {
		for ctx.Err() == nil {
			if !lab.ConnectTimesOut(t.Context(), r.topology.Net, blocked, mxAddr, 5*time.Millisecond) {
				t.Error("a connection from the blocked network succeeded")
				return
			}
		}
	})

	r.stop()
	r.binDir = current
	r.start()
	check("after the upgrade")
	if after := r.why(blocked).Drops; drops == 0 || after <= drops {
		t.Errorf("the network dropped %d packets before the upgrade and %d after it, want the count to grow",
			drops, after)
	}

	r.stop()
	r.binDir = old
	r.start()
	check("after the downgrade")
}
