package commands

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// An unban stores a new manual block, which would override the allowlist entry for as long as it lasted.
func TestUnbanDoesNotBlockAllowlistedClient(t *testing.T) {
	client := netip.MustParsePrefix("198.18.9.1/32")
	host := newTransferHost(t)
	mustRunCtl(t, "--socket", host.socket, "fail2ban", "ban", "198.18.9.1", "--jail", "exim", "--for=-1")
	mustRunCtl(t, "--socket", host.socket, "allow", "add", "198.18.9.1", "--for", "1h")
	mustRunCtl(t, "--socket", host.socket, "fail2ban", "unban", "198.18.9.1", "--jail", "exim")

	// The table rounds the start of an entry down, and its end up.
	for _, e := range host.Table.CoveringEntries(client) {
		if e.Kind == block.Block && (e.Until.IsZero() || e.Until.Sub(e.Since) > time.Second) {
			t.Errorf("the ban lasts from %v to %v, want it to end within that second", e.Since, e.Until)
		}
	}
	if host.Table.Decide(client, time.Now()).Drop {
		t.Error("the client is blocked after the unban")
	}
}
