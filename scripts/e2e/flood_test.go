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

// sit connects and says nothing.
func sit(ctx context.Context, h *lab.Host, from netip.Addr) lab.Result {
	return sitAt(ctx, h, from, mx)
}

func sitAt(ctx context.Context, h *lab.Host, from netip.Addr, to netip.AddrPort) (r lab.Result) {
	dial, cancel := context.WithTimeout(ctx, brief.Reply)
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

// regular makes Honest4 a sender whom the agent knows.
func (r *rig) regular() {
	r.t.Helper()
	if h := lab.Honest(r.t.Context(), r.top.Net, lab.Honest4, mx, lab.HonestOptions{Talk: patient, Messages: 10}); h.Accepted == 0 {
		r.t.Fatalf("%+v", h)
	}
	r.awaitLines()
}

// TestFlood: the mail server is full of strangers. Strangers wait and a known sender does not, nobody is blocked for waiting, and when the
// agent is killed nobody waits any more.
func TestFlood(t *testing.T) {
	runAlone(t)
	r := newRig(t, lab.Options{ProcessLimit: 20}, "limits: {flood: auto}\n")
	r.start()
	r.regular()
	r.kill()
	r.start()
	r.eventually("the sender is known", func() bool { return r.status().Flood.Known > 0 })
	ctx, cancel := context.WithCancel(t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	sources := lab.Sources(lab.Attack4, 300)
	for _, a := range sources[:150] {
		all.Go(func() {
			for ctx.Err() == nil {
				sit(ctx, r.top.Net, a)
			}
		})
	}
	r.eventually("strangers wait", func() bool { s := r.status(); return !s.Flood.Since.IsZero() && s.Packets["drop_stranger"] > 0 })
	stranger := sources[200]
	if w := r.why(stranger); !strings.HasPrefix(w.Waits, "may have to wait: the mail server is full of strangers") || !strings.Contains(w.Words, w.Waits) || w.Decision.Drop {
		t.Errorf("a stranger: %q, %s", w.Waits, w.Words)
	}
	if w := r.why(lab.Honest4); w.Waits != "" {
		t.Errorf("the known sender: %q", w.Waits)
	}
	if out := r.must("status"); !strings.Contains(out, "full of strangers") {
		t.Errorf("status:\n%s", out)
	}
	r.eventually("silent strangers had to go", func() bool { return r.status().Flood.Ended > 0 })
	if h := lab.Honest(ctx, r.top.Net, lab.Honest4, mx, lab.HonestOptions{Talk: lab.Talk{Connect: patience, Reply: patience}, Messages: 5}); h.Accepted != 5 {
		t.Errorf("the known sender: %+v", h)
	}
	if n := r.status().Blocks.Blocks; n != 0 {
		t.Errorf("%d are blocked", n)
	}
	r.kill()
	cancel()
	r.eventually("nobody waits", func() bool { return !r.timesOut(stranger, mx) })
}
