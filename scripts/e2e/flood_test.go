//go:build linux

package e2e

import (
	"context"
	"io"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
)

// idleOnMX connects to the MX port and holds the connection open without sending anything.
func idleOnMX(ctx context.Context, h *lab.Host, from netip.Addr) lab.Result {
	return idleOnPort(ctx, h, from, mxAddr)
}

func idleOnPort(ctx context.Context, h *lab.Host, from netip.Addr, to netip.AddrPort) (r lab.Result) {
	dial, cancel := context.WithTimeout(ctx, shortTimeouts.Reply)
	defer cancel()
	c, err := h.Dial(dial, from, to)
	if err != nil {
		return r
	}
	defer context.AfterFunc(ctx, func() { c.Close() })()
	defer c.Close()
	if n, _ := c.Read(make([]byte, 1)); n > 0 {
		r.Sessions++
	}
	_, _ = io.Copy(io.Discard, c)
	return r
}

// startWithKnownSender starts the agent, and returns once its flood protection has lab.Legitimate4 as a known sender.
func (r *rig) startWithKnownSender() {
	r.t.Helper()
	r.start()
	if h := lab.SendLegitimateMail(r.t.Context(), r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: longTimeouts, Messages: 10}); h.Accepted == 0 {
		r.t.Fatalf("%+v", h)
	}
	r.awaitLogRead()
	r.kill() // a restart avoids waiting a minute for the next refresh
	r.start()
	r.eventually("the sender is known", func() bool { return r.status().Flood.Known > 0 })
}

// TestFloodDelaysOnlyUnknownClients fills all MTA processes with idle unknown clients. Admission control must delay
// unknown clients but not a known sender, and must end when the agent is killed.
func TestFloodDelaysOnlyUnknownClients(t *testing.T) {
	runAlone(t)
	r := newRig(t, lab.Options{ProcessLimit: 20}, "limits: {flood: auto}\n")
	r.startWithKnownSender()
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	sources := lab.Sources(lab.Attack4, 300)
	for _, a := range sources[:150] {
		all.Go(func() {
			for ctx.Err() == nil {
				idleOnMX(ctx, r.topology.Net, a)
			}
		})
	}
	r.eventually("admission control drops unknown clients", func() bool {
		s := r.status()
		return !s.Flood.Since.IsZero() && s.Packets["drop_stranger"] > 0
	})
	unknown := sources[200]
	if w := r.why(unknown); !strings.HasPrefix(w.Waits, "may be delayed: the mail server has been flooded by unknown clients") || !strings.Contains(w.Words, w.Waits) || w.Decision.Drop {
		t.Errorf("unknown client: %q, %s", w.Waits, w.Words)
	}
	if w := r.why(lab.Legitimate4); w.Waits != "" {
		t.Errorf("the known sender: %q", w.Waits)
	}
	if out := r.mustCtl("status"); !strings.Contains(out, "ACTIVE for ") || !strings.Contains(out, "unknown clients hold ") {
		t.Errorf("status:\n%s", out)
	}
	r.eventually("idle unknown clients have been disconnected", func() bool { return r.status().Flood.Ended > 0 })
	if h := lab.SendLegitimateMail(ctx, r.topology.Net, lab.Legitimate4, mxAddr, lab.LegitimateOptions{Talk: lab.Talk{Connect: waitTimeout, Reply: waitTimeout}, Messages: 5}); h.Accepted != 5 {
		t.Errorf("the known sender: %+v", h)
	}
	r.kill()
	cancel()
	r.eventually("admission control has ended", func() bool { return !r.connectTimesOut(unknown, mxAddr) })
}
