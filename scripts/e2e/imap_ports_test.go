//go:build linux

package e2e

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestDetectedIMAPPortAppliesToNewBlocks checks that once the agent detects an IMAP server, new blocks of all ports
// include IMAP, while earlier manual blocks leave it open. The same must hold immediately after a restart of the agent.
func TestDetectedIMAPPortAppliesToNewBlocks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()

	blockedBefore := netip.MustParseAddr("198.18.1.1")
	blockedAfter := netip.MustParseAddr("198.18.2.2")
	notBlocked := netip.MustParseAddr("198.18.3.3")
	r.mustCtl("block", blockedBefore.String())
	imap := netip.AddrPortFrom(mxAddr.Addr(), 143)
	r.serveTCP("0.0.0.0:143", func(tt net.Conn) { tt.Close() })
	found := func() bool { return slices.Equal(r.status().Ports.Mailbox, []uint16{143}) }
	r.eventually("the IMAP server is found", found)
	r.mustCtl("block", blockedAfter.String())

	check := func() {
		t.Helper()
		for _, tt := range []struct {
			from   netip.Addr
			to     netip.AddrPort
			closed bool
		}{
			{blockedBefore, mxAddr, true},
			{blockedBefore, imap, false},
			{blockedAfter, mxAddr, true},
			{blockedAfter, imap, true},
			{notBlocked, imap, false},
		} {
			if got := r.connectTimesOut(tt.from, tt.to); got != tt.closed {
				t.Errorf("%s to %s is closed: %v, want %v", tt.from, tt.to, got, tt.closed)
			}
		}
	}

	check()
	r.stop()
	check()
	r.start()
	if !found() {
		t.Errorf("after a restart, the protected ports are %+v, want the mailbox port 143", r.status().Ports)
	}
	check()
}
