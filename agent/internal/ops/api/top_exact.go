package api

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

// A sample is one of some thousand dropped packets, so on a small host there is none for minutes. But the kernel counts exactly what each
// block drops. This file finds out who is dropped now by what these counters have grown.

const (
	dropsEvery = 5 * time.Second // so that the first answer of `top` has something to compare with
	dropsSoon  = time.Second     // while somebody looks

	// With more blocks than this, to look at all of them takes too much time and memory, and there are samples.
	mostCounted = 1 << 16
)

// dropCounts follows the exact counters of the blocks.
type dropCounts struct {
	Counters func() (bpf.Counters, error)
	Fills    func() ([]bpf.Fill, error)
	Each     func(func(bpf.Rule) bool) error

	mu    sync.Mutex // guards what follows
	at    time.Time  // of the last look
	all   bpf.Counters
	drops map[netip.Prefix]uint64 // of blocks that have any; nil: not known
	Rates *Talkers
}

func newDropCounts(shield *bpf.Shield) *dropCounts {
	return &dropCounts{Counters: shield.Counters, Fills: shield.Fills, Each: shield.Each, Rates: NewTalkers(maxTalkers)}
}

// Run looks at the counters until ctx ends.
func (c *dropCounts) Run(ctx context.Context) {
	look := func(now time.Time) { _ = c.Look(now) } // status and `top` report the errors
	look(time.Now())
	task.Every(ctx, dropsEvery, look)
}

// Look adds what was dropped since the last look. If that is nothing, it does not walk over the blocks.
func (c *dropCounts) Look(now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.at.IsZero() && now.Sub(c.at) < dropsSoon {
		return nil
	}
	all, err := c.Counters()
	if err != nil {
		return err
	}
	first, same := c.at.IsZero(), all.Drops() == c.all.Drops()
	for r, n := range all {
		if reason := bpf.Reason(r); reason.Drop() && !first && n > c.all[r] {
			c.Rates.CountAll(reason.String(), n-c.all[r], now)
		}
	}
	c.at, c.all = now, all
	if same && !first {
		return nil
	}
	was := c.drops
	c.drops = nil
	if few, err := c.fewBlocks(); err != nil || !few {
		return err
	}
	drops := map[netip.Prefix]uint64{}
	err = c.Each(func(r bpf.Rule) bool {
		if r.Drops > 0 {
			drops[r.Prefix] = r.Drops
		}
		if was != nil && r.Drops > was[r.Prefix] {
			c.Rates.Count(r.Prefix, exactReason(r.Prefix), r.Drops-was[r.Prefix], now)
		}
		return true
	})
	if err == nil {
		c.drops = drops
	}
	return err
}

func (c *dropCounts) fewBlocks() (bool, error) {
	fills, err := c.Fills()
	sum := 0
	for _, f := range fills {
		sum += f.Entries
	}
	return sum <= mostCounted, err
}

// exactReason is why the packets of a block are dropped, as the kernel names it.
func exactReason(p netip.Prefix) string {
	if p.IsSingleIP() && p.Addr().Is4() || p.Addr().Is6() && p.Bits() == 64 {
		return bpf.DropExact.String()
	}
	return bpf.DropCIDR.String()
}

// Top returns the blocks that drop most, the highest rates first, and the rates of all reasons.
func (c *dropCounts) Top(limit int, now time.Time) ([]Talker, map[string]float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.Rates.Top(limit, now)
}

// withExact adds to the sources that were sampled the blocks that drop too little for that, and corrects the rates of the others.
func withExact(rows []control.Talker, exact []Talker, limit int) []control.Talker {
	for _, e := range exact {
		switch i := slices.IndexFunc(rows, func(r control.Talker) bool { return r.Source == e.Source }); {
		case i >= 0:
			r, reason := &rows[i], exactReason(e.Source)
			r.Rate += e.Rate - r.Reasons[reason]
			if r.Reasons[reason] = e.Rate; len(r.Reasons) == 1 {
				r.Error = 0
			}
		case slices.ContainsFunc(rows, func(r control.Talker) bool { return e.Source.Overlaps(r.Source) }): // those of the network who are loud
		default:
			rows = append(rows, control.Talker{Source: e.Source, Rate: e.Rate, Reasons: e.Reasons, Ports: []uint16{}, Last: e.Last.UTC()})
		}
	}
	slices.SortStableFunc(rows, func(a, b control.Talker) int { return cmp.Compare(b.Rate, a.Rate) })
	return rows[:min(limit, len(rows))]
}
