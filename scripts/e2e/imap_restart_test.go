//go:build linux

package e2e

import (
	"context"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

var imapsAddr = netip.AddrPortFrom(lab.MX4, 993)

// probeContinuously tries to connect every few milliseconds until stop is called, which returns the number of attempts
// and how many of them got a response.
func (r *rig) probeContinuously(from netip.Addr, to netip.AddrPort) (stop func() (attempts, answered int)) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var attempts, answered int
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			attempts++
			if !lab.ConnectTimesOut(r.t.Context(), r.topology.Net, from, to, 2*time.Millisecond) {
				answered++
				time.Sleep(2 * time.Millisecond)
			}
		}
	})

	return func() (int, int) {
		cancel()
		wg.Wait()
		return attempts, answered
	}
}

// failToStart runs an agent that loads its filter, and then exits because another process has locked its state file.
func (r *rig) failToStart() {
	r.t.Helper()
	state, err := os.Open(filepath.Join(r.dir, "state.db"))
	mustSucceed(r.t, err)
	defer state.Close()
	mustSucceed(r.t, unix.Flock(int(state.Fd()), unix.LOCK_EX))

	before := r.generations()
	r.launch()
	if code := r.wait(); code == 0 {
		r.t.Fatal("the agent exited with code 0, want it to fail")
	}
	if slices.Equal(before, r.generations()) {
		r.t.Fatal("the agent failed before it replaced the filter")
	}
}

// TestIMAPStaysClosedThroughStarts probes port 993 from a blocked client during an upgrade, 20 restarts and failed
// starts. From the upgrade on, the port must also be closed to a client whose block is older than the IMAP server.
func TestIMAPStaysClosedThroughStarts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	r := newRigWithoutMTA(t, noLogConfig)
	r.binDir = requireRelease(t, previousRelease)
	r.start()

	// An IMAP server starts between two blocks, and not in the second of the first one.
	earlier := netip.MustParseAddr("198.18.1.1")
	blocked := netip.MustParseAddr("198.18.2.2")
	r.mustCtl("block", earlier.String())
	time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
	r.serveTCP("0.0.0.0:993", func(conn net.Conn) { conn.Close() })
	r.eventually("the IMAP server is found", func() bool { return len(r.status().Ports.Mailbox) > 0 })
	r.mustCtl("block", blocked.String())

	expectOpen := func(when string, from netip.Addr) {
		t.Helper()
		if r.connectTimesOut(from, imapsAddr) {
			t.Errorf("%s: port 993 is closed to %s, want it open", when, from)
		}
	}
	expectClosedDuring := func(what string, steps func()) {
		t.Helper()
		stopProbing := r.probeContinuously(blocked, imapsAddr)
		steps()
		if !r.connectTimesOut(blocked, imapsAddr) {
			t.Errorf("after %s: port 993 is open to the blocked client", what)
		}

		attempts, answered := stopProbing()
		t.Logf("%s: %d of %d probes got a response", what, answered, attempts)
		if answered > 0 {
			t.Errorf("during %s: port 993 was open to the blocked client", what)
		}
		if !r.connectTimesOut(earlier, imapsAddr) {
			t.Errorf("after %s: port 993 is open to the client with the earlier block", what)
		}
	}

	expectClosedDuring("an upgrade", func() {
		r.mustStop()
		r.binDir = binDir
		r.start()
	})
	expectClosedDuring("20 restarts", func() {
		for range 10 {
			r.mustStop()
			r.start()
			r.kill()
			r.start()
		}
	})
	expectClosedDuring("a failed start", func() {
		r.mustStop()
		r.failToStart()
	})

	expectClosedDuring("a start with a list of ports", func() {
		r.writeConfig(noLogConfig + "ports: {submission: [587, 2525]}\n")
		r.start()
		r.mustStop()
	})
	expectClosedDuring("a start with a list that includes the port", func() {
		r.writeConfig(noLogConfig + "ports: {submission: [587, 993]}\n")
		r.start()
		r.mustStop()
	})

	// The operator opens IMAP. A failed start without that setting must not close it again.
	r.writeConfig(noLogConfig + "ports: {mailbox: off}\n")
	r.start()
	expectOpen("with mailbox: off", blocked)
	r.mustStop()
	r.writeConfig(noLogConfig)
	r.failToStart()
	expectOpen("after a failed start", blocked)
}
