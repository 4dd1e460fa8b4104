package commands

import (
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

// A block that is not enforced yet causes a warning, but an exemption that is not enforced loses mail.
func TestOnlyUnenforcedExemptionFailsCommand(t *testing.T) {
	for kind, wantError := range map[block.Kind]bool{
		block.Clear:    true,
		block.Allow:    true,
		block.Block:    false,
		block.Disallow: false,
	} {
		applied := block.Result{Entry: block.Entry{Prefix: netip.MustParsePrefix("192.0.2.7/32"), Kind: kind}}
		failed := applied
		failed.Unenforced = "no room"

		if err := checkExemptionsApplied([]block.Result{applied}); err != nil {
			t.Errorf("%s that is enforced: got error %v, want none", kind, err)
		}
		err := checkExemptionsApplied([]block.Result{applied, failed})
		if (err != nil) != wantError {
			t.Errorf("%s that is not enforced: got error %v, want an error: %t", kind, err, wantError)
		}
	}
}
