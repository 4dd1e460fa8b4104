package daemon

import (
	"context"
	"log/slog"
	"os"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
)

// How often the periodic work is done.
const (
	expireEvery  = time.Second
	inspectEvery = 5 * time.Second  // interfaces, clock, own addresses
	postfixEvery = time.Hour        // mynetworks
	compactEvery = 10 * time.Minute // the state file
	orphansAfter = 10 * time.Second // how long after the start, at the latest, unknown entries are removed from the kernel
)

// house does the periodic work, one job after the other.
type house struct {
	core      *dispatch.Office
	conf      *confFile          // nil in tests
	firstLook *preaccept.Checker // nil without dns.before_accept
	mxs       *allowlist.OwnMXs
	log       *slog.Logger
	alarms    *health.Warnings
	alive     <-chan struct{}     // whoever sends wants to know whether this goes on
	restart   chan *config.Config // receives the config with which the agent must start again
}

func newHouse(core *dispatch.Office, conf *confFile, first *preaccept.Checker, mxs *allowlist.OwnMXs) *house {
	return &house{core: core, conf: conf, firstLook: first, mxs: mxs, log: core.Log, alarms: core.Alarms, restart: make(chan *config.Config, 1)}
}

// run does the periodic work until ctx ends. A signal on hup reloads the config.
func (h *house) run(ctx context.Context, hup <-chan os.Signal) {
	expire, inspect := time.NewTicker(expireEvery), time.NewTicker(inspectEvery)
	postfix, compact := time.NewTicker(postfixEvery), time.NewTicker(compactEvery)
	compare, minute := time.NewTicker(datapath.BlindEvery), time.NewTicker(time.Minute)
	defer func() {
		for _, t := range []*time.Ticker{expire, inspect, postfix, compact, compare, minute} {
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
			h.core.ResetCleared()
			if text := h.core.Table.Doubt(); text == "" {
				h.alarms.Clear("clock")
			} else {
				h.alarms.Warn("clock", text, nil)
			}
			if !orphans && !h.core.Config.Frozen && (h.core.Inputs.AllCaughtUp() && h.core.Config.Cluster == nil || now.Sub(h.core.Started) > orphansAfter) {
				// By now the lines from before a crash have been read again, and the other nodes have sent their entries again.
				// So nobody needs the entries that are still unknown.
				orphans = true
				if err := h.core.Resync(true); err != nil {
					h.alarms.Warn("kernel", "not every block is in the kernel", err)
				}
			}
		case <-inspect.C:
			h.inspect(ctx)
		case <-h.core.Never.Kick:
			h.core.Never.Refresh(ctx, false)
		case <-compare.C:
			h.core.Sight.Compare()
		case now := <-minute.C:
			now = h.core.Steady(now)
			h.core.TickAccounts(now)
			h.core.TickHabits(now)
		case <-postfix.C:
			h.core.Never.Refresh(ctx, true)
		case <-compact.C:
			h.core.Keeper.Compact()
			h.core.Keeper.Renew(h.core.Steady(time.Now()))
			h.core.Book.Tidy(h.core.Names, h.core.Steady(time.Now()))
		case <-hup:
			h.reload(ctx)
		}
	}
}

// inspect adapts to changes of the host: the config file, addresses, the clock, interfaces and ports.
func (h *house) inspect(ctx context.Context) {
	if h.conf != nil {
		h.conf.compare(h.alarms)
	}
	now := time.Now()
	h.core.Sight.Tell(now)
	h.core.Names.Follow(now)
	h.core.Book.Keep(now, false)
	h.core.Never.Look(ctx)
	if h.core.Shield == nil {
		return
	}
	if h.core.Shield.ClockStepped() {
		h.log.Warn("the clock was set: the ends of all blocks are written anew")
		if err := h.core.Resync(true); err != nil {
			h.alarms.Warn("kernel", "not every block is in the kernel", err)
		}
	}
	h.core.Power.Look(false)
	h.core.Ports.LookForListeners()
	h.core.Ports.LookForMailboxes()
}
