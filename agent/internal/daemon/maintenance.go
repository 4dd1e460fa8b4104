package daemon

import (
	"context"
	"log/slog"
	"os"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/wiring"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/bpf"
)

// How often the periodic work is done.
const (
	expireEvery  = time.Second
	inspectEvery = 5 * time.Second  // interfaces, clock, own addresses
	postfixEvery = time.Hour        // mynetworks
	compactEvery = 10 * time.Minute // the state file
	orphansAfter = 10 * time.Second // how long after the start, at the latest, unknown entries are removed from the kernel
)

// maintenance does the periodic work of the core, one job after the other, and reloads the config.
type maintenance struct {
	core    *wiring.Core
	ops     features
	cfg     *config.Config // with the keys of the last reload
	conf    *confFile      // nil in tests
	shield  *bpf.Shield    // nil in a dry run
	log     *slog.Logger
	alarms  *health.Warnings
	alive   <-chan struct{}     // the watchdog sends on it to check that the loop is running
	restart chan *config.Config // receives the config with which the agent must start again
}

// run does the periodic work until ctx ends. A signal on hup reloads the config.
func (h *maintenance) run(ctx context.Context, hup <-chan os.Signal) {
	expire, inspect := time.NewTicker(expireEvery), time.NewTicker(inspectEvery)
	postfix, compact := time.NewTicker(postfixEvery), time.NewTicker(compactEvery)
	compare := time.NewTicker(datapath.BlindEvery)
	defer func() {
		for _, t := range []*time.Ticker{expire, inspect, postfix, compact, compare} {
			t.Stop()
		}
	}()
	orphans := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-h.alive:
		case now := <-expire.C:
			h.core.Table.Expire(now)
			h.core.Pipeline.ResetCleared()
			if text := h.core.Table.Doubt(); text == "" {
				h.alarms.Clear("clock")
			} else {
				h.alarms.Warn("clock", text, nil)
			}
			if !orphans && !h.cfg.Frozen && (h.core.Inputs.AllCaughtUp() && h.cfg.Cluster == nil || now.Sub(h.core.Started) > orphansAfter) {
				// By now the lines from before a crash have been read again, and the other nodes have sent their entries again.
				// So nobody needs the entries that are still unknown.
				orphans = true
				if err := h.core.Resync(true); err != nil {
					h.alarms.Warn("kernel", "not every block is in the kernel", err)
				}
			}
		case <-inspect.C:
			h.inspect(ctx)
		case <-h.core.RulesChanged:
			h.core.Rules.Refresh(ctx, false)
		case <-compare.C:
			h.core.SelfCheck.Compare()
		case <-postfix.C:
			h.core.Rules.Refresh(ctx, true)
		case <-compact.C:
			h.core.State.Compact()
			h.core.State.Renew(h.core.Table.Steady(time.Now()))
			h.core.Registry.Tidy(h.core.Names, h.core.Table.Steady(time.Now()))
		case <-hup:
			h.reload(ctx)
		}
	}
}

// inspect adapts to changes of the host: the config file, addresses, the clock, interfaces and ports.
func (h *maintenance) inspect(ctx context.Context) {
	if h.conf != nil {
		h.conf.compare(h.alarms)
	}
	now := time.Now()
	h.core.SelfCheck.Tell(now)
	h.core.Names.Follow(now)
	h.core.Registry.Keep(now, false)
	h.core.Rules.Look(ctx)
	if h.shield == nil {
		return
	}
	if h.shield.ClockStepped() {
		h.log.Warn("the clock was set: the ends of all blocks are written anew")
		if err := h.core.Resync(true); err != nil {
			h.alarms.Warn("kernel", "not every block is in the kernel", err)
		}
	}
	h.core.Attachment.Look(false)
	h.core.Ports.LookForListeners()
	h.core.Ports.LookForMailboxes()
}
