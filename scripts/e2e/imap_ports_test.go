//go:build linux

package e2e

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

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

	// An IMAP server starts between the two blocks. A block from the second of its detection does not count as earlier.
	nextSecond := time.Now().Truncate(time.Second).Add(time.Second)
	time.Sleep(time.Until(nextSecond))
	r.serveTCP("0.0.0.0:143", func(conn net.Conn) { conn.Close() })
	isIMAPFound := func() bool { return slices.Equal(r.status().Ports.Mailbox, []uint16{143}) }
	r.eventually("the IMAP server is found", isIMAPFound)
	r.mustCtl("block", blockedAfter.String())

	// The earlier block must not close IMAP even briefly, so it is updated first.
	const detected = "IMAP/POP3 server detected"
	r.eventually("the detection is logged", func() bool { return countLines(t, r.agentLogPath, detected) > 0 })
	earlierLog, _, _ := strings.Cut(readFile(t, r.agentLogPath), detected)
	expectContains(t, "the log before the detection", earlierLog, "BPF maps resynchronized")

	imap := netip.AddrPortFrom(mxAddr.Addr(), 143)
	connections := []struct {
		from        netip.Addr
		to          netip.AddrPort
		wantDropped bool
	}{
		{from: blockedBefore, to: mxAddr, wantDropped: true},
		{from: blockedBefore, to: imap, wantDropped: false},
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
