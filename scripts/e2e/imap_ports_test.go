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
	before := netip.MustParseAddr("198.18.1.1")
	since := netip.MustParseAddr("198.18.2.2")
	spammer := netip.MustParseAddr("198.18.3.3")
	r.mustCtl("block", before.String())
	imap := netip.AddrPortFrom(mxAddr.Addr(), 143)
	r.serveTCP("0.0.0.0:143", func(c net.Conn) { c.Close() })
	found := func() bool { return slices.Equal(r.status().Ports.Mailbox, []uint16{143}) }
	r.eventually("the IMAP server is found", found)
	r.mustCtl("block", since.String())

	check := func() {
		t.Helper()
		for _, c := range []struct {
			from   netip.Addr
			to     netip.AddrPort
			closed bool
		}{{before, mxAddr, true}, {before, imap, false}, {since, mxAddr, true}, {since, imap, true}, {spammer, imap, false}} {
			if got := r.connectTimesOut(c.from, c.to); got != c.closed {
				t.Errorf("%s to %s is closed: %v, want %v", c.from, c.to, got, c.closed)
			}
		}
	}
	check()
	r.stop()
	check()
	r.start()
	if !found() {
		t.Errorf("protected ports after a restart: %v", r.status().Ports)
	}
	check()
}
