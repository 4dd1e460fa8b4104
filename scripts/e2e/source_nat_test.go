//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestStatusWarnsBehindSourceNAT makes all clients appear as one private address, which is also in mynetworks.
func TestStatusWarnsBehindSourceNAT(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const tunnel = "10.8.0.1"
	r := newRig(t, lab.Options{MyNetworks: []netip.Prefix{netip.MustParsePrefix(tunnel + "/32")}}, "")
	nft := r.nftRunner()
	nft("add table ip tunnel; add chain ip tunnel in { type nat hook input priority 100; }; " +
		"add rule ip tunnel in tcp dport { 25, 587 } snat to " + tunnel)
	r.start()

	awaitCheck := func(wantWarning bool) {
		t.Helper()
		r.eventually("status --check has the expected result", func() bool {
			out, code := r.ctl("status", "--check")
			if wantWarning {
				return code == 1 && strings.Contains(out, "internal address "+tunnel)
			}
			return code == 0
		})
	}
	attack := func(from string) {
		r.runDictionaryAttack(netip.MustParseAddr(from), mxAddr, lab.DictionaryOptions{Recipients: 15})
	}

	// The tunnel gets the credit for all ordinary mail and logins.
	for i := range byte(20) {
		r.mustDeliver(netip.AddrFrom4([4]byte{198, 18, 5, i + 1}), mxAddr, lab.LegitimateOptions{})
		login := lab.LegitimateOptions{User: fmt.Sprintf("user%d@example.org", i+1), Password: "secret"}
		r.mustDeliver(netip.AddrFrom4([4]byte{198, 18, 6, i + 1}), r.port(587), login)
	}
	awaitCheck(false)

	attack("198.18.1.1")
	attack("198.18.1.2")
	awaitCheck(true)

	for i := range 40 {
		attack(fmt.Sprint("198.18.3.", i+1))
		if out, code := r.ctl("status", "--check"); code != 1 {
			t.Fatalf("status --check exits with %d during the attack, want 1:\n%s", code, out)
		}
	}

	// The operator declares the setup as intended, and then changes that decision.
	r.mustCtl("allow", "add", tunnel)
	awaitCheck(false)
	r.mustCtl("allow", "remove", tunnel)
	awaitCheck(true)

	nft("delete table ip tunnel")
	attack("198.18.2.9")
	r.awaitBlock(netip.MustParseAddr("198.18.2.9"))
	awaitCheck(false)
	if out := r.mustCtl("status"); strings.Contains(out, "internal address") {
		t.Errorf("status still reports the tunnel after the routing was corrected:\n%s", out)
	}

	r.mustCtl("allow", "add", "127.0.0.1", "::1")
}
