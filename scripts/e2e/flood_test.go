//go:build linux

package e2e

import (
	"context"
	"io"
	"net/netip"
	"sync"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// autoFloodConfig is an agent config that enables flood protection.
const autoFloodConfig = "limits: {flood: auto}\n"

// idleOnMX connects to the MX port and holds the connection open without sending anything.
func idleOnMX(ctx context.Context, h *lab.Host, from netip.Addr) lab.Result {
	return idleOnPort(ctx, h, from, mxAddr)
}

// idleOnPort is like idleOnMX for any port. The result has one session if the server has sent anything.
func idleOnPort(ctx context.Context, h *lab.Host, from netip.Addr, to netip.AddrPort) (result lab.Result) {
	dialCtx, cancel := context.WithTimeout(ctx, shortTimeouts.Reply)
	defer cancel()
	conn, err := h.Dial(dialCtx, from, to)
	if err != nil {
		return result
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer conn.Close()

	if n, _ := conn.Read(make([]byte, 1)); n > 0 {
		result.Sessions++
	}
	_, _ = io.Copy(io.Discard, conn)
	return result
}

// startWithKnownSender starts the agent, and returns once its flood protection has lab.Legitimate4 as a known sender.
func (r *rig) startWithKnownSender() {
	r.t.Helper()
	r.start()
	got := r.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 10})
	if got.Accepted == 0 {
		r.t.Fatalf("none of the sender's messages was accepted: %+v", got)
	}

	r.awaitLogRead()
	r.eventually("the sender's mail is counted", func() bool { return r.why(lab.Legitimate4).NoWait != "" })

	// A restart avoids waiting a minute for the next refresh. The first refresh may precede the reading of the log, so
	// the sender must be in the saved state.
	r.mustStop()
	r.start()
	r.eventually("the sender is known", func() bool { return r.status().Flood.Known > 0 })
}

// TestFloodDelaysOnlyUnknownClients fills all MTA processes with idle unknown clients. Admission control must delay
// unknown clients but not a known sender, and must end when the agent is killed.
func TestFloodDelaysOnlyUnknownClients(t *testing.T) {
	runAlone(t)
	r := newRig(t, lab.Options{ProcessLimit: 20}, autoFloodConfig)
	r.startWithKnownSender()

	// Idle clients fill all processes.
	ctx, cancel := context.WithCancel(t.Context())
	var bots sync.WaitGroup
	defer bots.Wait()
	defer cancel()
	sources := lab.Sources(lab.Attack4, 300)
	idleClients := sources[:150]
	unknown := sources[200] // takes no part in the flood
	for _, a := range idleClients {
		bots.Go(func() {
			for ctx.Err() == nil {
				idleOnMX(ctx, r.topology.Net, a)
			}
		})
	}
	r.eventually("admission control drops unknown clients", func() bool {
		s := r.status()
		return !s.Flood.Since.IsZero() && s.Packets["drop_stranger"] > 0
	})

	// The commands explain who is delayed.
	w := r.why(unknown)
	expectPrefix(t, "why for an unknown client", w.Waits,
		"may be delayed: the mail server has been flooded by unknown clients")
	expectContains(t, "why for an unknown client", w.Words, w.Waits)
	if w.Decision.Drop {
		t.Errorf("the unknown client is blocked, want only a delay: %s", w.Words)
	}
	if w := r.why(lab.Legitimate4); w.Waits != "" {
		t.Errorf("why for the known sender says %q, want no delay", w.Waits)
	}
	expectContains(t, "status", r.mustCtl("status"), "ACTIVE for ", "unknown clients hold ")

	// The known sender is served.
	r.eventually("idle unknown clients have been disconnected", func() bool { return r.status().Flood.Ended > 0 })
	r.expectDelivery(lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 5})

	// The filter does not keep delaying clients without an agent.
	r.kill()
	cancel()
	r.eventually("admission control has ended", func() bool { return !r.connectTimesOut(unknown, mxAddr) })
}
