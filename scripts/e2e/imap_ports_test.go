//go:build linux

package e2e

import (
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestDetectedIMAPPortAppliesToAllBlocks checks that once the agent detects an IMAP server, all blocks of all ports
// include IMAP, also the earlier ones. The same must hold immediately after a restart of the agent.
func TestDetectedIMAPPortAppliesToAllBlocks(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()

	blockedBefore := netip.MustParseAddr("198.18.1.1")
	blockedAfter := netip.MustParseAddr("198.18.2.2")
	notBlocked := netip.MustParseAddr("198.18.3.3")
	r.mustCtl("block", blockedBefore.String())

	// An IMAP server starts between the two blocks.
	r.serveTCP("0.0.0.0:143", func(conn net.Conn) { conn.Close() })
	isIMAPFound := func() bool { return slices.Equal(r.status().Ports.Mailbox, []uint16{143}) }
	r.eventually("the IMAP server is found", isIMAPFound)
	r.mustCtl("block", blockedAfter.String())

	imap := netip.AddrPortFrom(mxAddr.Addr(), 143)
	connections := []struct {
		from        netip.Addr
		to          netip.AddrPort
		wantDropped bool
	}{
		{from: blockedBefore, to: mxAddr, wantDropped: true},
		{from: blockedBefore, to: imap, wantDropped: true},
		{from: blockedAfter, to: mxAddr, wantDropped: true},
		{from: blockedAfter, to: imap, wantDropped: true},
		{from: notBlocked, to: imap, wantDropped: false},
	}
	checkConnections := func(when string) {
		t.Helper()
		for _, tt := range connections {
			if got := r.connectTimesOut(tt.from, tt.to); got != tt.wantDropped {
				t.Errorf("%s: %s to %s is dropped: %t, want %t", when, tt.from, tt.to, got, tt.wantDropped)
			}
		}
	}
	checkConnections("with the agent running")

	r.stop()
	checkConnections("with the agent stopped")

	r.start()
	if !isIMAPFound() {
		t.Errorf("after a restart, the protected ports are %+v, want the mailbox port 143", r.status().Ports)
	}
	checkConnections("after a restart")
}
