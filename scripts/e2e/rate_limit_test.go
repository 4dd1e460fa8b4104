//go:build linux

package e2e

import (
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// sendConnectAttempts sends n SYNs from one source, each from a different port, without waiting for a response.
func (r *rig) sendConnectAttempts(from netip.Addr, to netip.AddrPort, n int) {
	r.t.Helper()
	err := r.topology.Net.Do(func() error {
		for range n {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			err = unix.Bind(fd, &unix.SockaddrInet4{Addr: from.As4()})
			if err == nil {
				err = unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())})
			}
			unix.Close(fd)
			if err != nil && !errors.Is(err, unix.EINPROGRESS) {
				return err
			}
		}
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
}

// TestSYNRateLimitAppliesPerSource checks that a source is rate-limited only while it exceeds the connection rate. Its
// open session continues, other sources can connect, allowlisted sources are exempt, and the limit causes no block.
func TestSYNRateLimitAppliesPerSource(t *testing.T) {
	runAlone(t)
	r := newRig(t, lab.Options{ProcessLimit: 200}, "limits: {syn_per_source: 1, syn_total: 1000}\n")
	r.start()
	src := lab.Sources(lab.Attack4, 2)
	busy, neighbor := src[0], src[1]
	open := r.openIdleSessions(1, busy, mxAddr)

	// One source opens many connections at once.
	const connections = 60
	var limited atomic.Int32
	var connects sync.WaitGroup
	for range connections {
		connects.Go(func() {
			if lab.ConnectTimesOut(t.Context(), r.topology.Net, busy, mxAddr, 400*time.Millisecond) {
				limited.Add(1)
			}
		})
	}
	connects.Wait()

	// The limit allows a burst of five, one of which the open session has used, and then one connection per second.
	// The lower bound leaves room for a slow machine.
	const burst = 5
	const minLimited, maxLimited = 20, connections - (burst - 1)
	if n := limited.Load(); n < minLimited || n > maxLimited {
		t.Errorf("%d of %d connections were limited, want %d to %d", n, connections, minLimited, maxLimited)
	}

	// Its open session and other sources are not affected.
	if !open[0].isAlive() {
		t.Error("the open session is disturbed")
	}
	for _, other := range []netip.Addr{neighbor, lab.Legitimate4} {
		r.openIdleSessions(3, other, mxAddr)
	}

	// The commands show the limit and its drops, but no block.
	s := r.status()
	if n := s.Packets["drop_limited_source"]; n < minLimited {
		t.Errorf("%d packets have the reason drop_limited_source, want at least %d", n, minLimited)
	}
	if n := s.Packets["drop_limited_total"]; n != 0 {
		t.Errorf("%d packets have the reason drop_limited_total, want none", n)
	}
	if s.Limits == nil || s.Limits.SourceBurst != burst {
		t.Errorf("limits are %+v, want a burst of %d for a source", s.Limits, burst)
	}
	expectContains(t, "status", r.mustCtl("status"), "1 connection/s per client (burst 5)")
	if w := r.why(busy); w.Decision.Drop || w.Decision.By != nil {
		t.Errorf("the decision for the limited source is %+v, want no entry", w.Decision)
	}

	// The source is exempt while it is allowlisted.
	r.mustCtl("allow", "add", busy.String())
	r.openIdleSessions(12, busy, mxAddr) // more than the burst
	r.mustCtl("allow", "remove", busy.String())
	r.eventually("it is limited again", func() bool {
		return lab.ConnectTimesOut(t.Context(), r.topology.Net, busy, mxAddr, 200*time.Millisecond)
	})
}

// TestTopListsDroppedSource checks that the top command shows a blocked source even if it sends only a few packets.
func TestTopListsDroppedSource(t *testing.T) {
	r := newRigWithoutMTA(t, noLogConfig)
	r.start()
	source := lab.Sources(lab.Attack4, 1)[0]
	expectContains(t, "top before the block", r.mustCtl("top"), "no drops observed in the last minute")

	r.mustCtl("block", source.String())
	var top control.Top
	r.eventually("the source is in top", func() bool {
		r.sendConnectAttempts(source, mxAddr, 3) // far too few packets to be sampled
		top = ctlJSON[control.Top](r, "top")
		return len(top.Talkers) > 0
	})

	got := top.Talkers[0]
	if len(top.Talkers) != 1 || got.Source.Addr() != source || got.Cause != "manual" {
		t.Errorf("top = %+v, want only %s with the cause manual", top, source)
	}
	if got.Reasons["drop_exact"] <= 0 || got.Drops < 3 {
		t.Errorf("top shows %+v, want at least 3 drops and the reason drop_exact", got)
	}
	expectContains(t, "top", r.mustCtl("top"), source.String(), "blocked client")
}
