package api

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/bpf"
)

// Only one in bpf.SampleEvery dropped packets is sampled, so a small host may see no sample for minutes. However, the
// kernel keeps a drop counter for each block. This file derives the current drop rates from the increase of those
// counters between two polls. Reading all of them is costly, so a poll first checks whether the totals have changed.

const (
	// dropPollInterval is the time between background polls of the drop counters, which ensure that rates are available
	// for the first `mxshieldctl top` request.
	dropPollInterval    = 5 * time.Second
	minDropPollInterval = time.Second // minimum time between polls that `top` requests trigger

	// maxPolledBlocks is the number of blocks above which reading every drop counter takes too much time and memory.
	// With more blocks, rates are estimated from samples only.
	maxPolledBlocks = 1 << 16
)

// dropCounterPoller computes drop rates from the per-block counters.
type dropCounterPoller struct {
	// These read the kernel's data: the totals by reason, the number of blocks, and the counter of each block.
	readCounters func() (bpf.Counters, error)
	readMapUsage func() ([]bpf.Fill, error)
	forEachRule  func(func(bpf.Rule) bool) error

	mu           sync.Mutex // guards the fields below
	lastPoll     time.Time  // time of the last poll
	lastCounters bpf.Counters
	drops        map[netip.Prefix]uint64 // nonzero drop counts by block; nil if unknown
	rates        *Talkers
}

func newDropCounterPoller(shield *bpf.Shield) *dropCounterPoller {
	return &dropCounterPoller{
		readCounters: shield.Counters,
		readMapUsage: shield.Fills,
		forEachRule:  shield.Each,
		rates:        NewTalkers(maxTalkers),
	}
}

// Poll records the drops since the previous poll. If there were none, it does not iterate over the blocks.
func (c *dropCounterPoller) Poll(now time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	isFirst := c.lastPoll.IsZero()
	if !isFirst && now.Sub(c.lastPoll) < minDropPollInterval {
		return nil
	}
	counters, err := c.readCounters()
	if err != nil {
		return err
	}

	previous := c.lastCounters
	c.lastCounters = counters
	c.lastPoll = now
	if isFirst {
		return c.pollBlocksLocked(now) // only remembers the counters, as there is nothing to compare them with
	}

	for i, n := range counters {
		if reason := bpf.Reason(i); reason.Drop() && n > previous[i] {
			c.rates.AddToTotal(reason.String(), n-previous[i], now)
		}
	}
	if counters.Drops() == previous.Drops() {
		return nil
	}
	return c.pollBlocksLocked(now)
}

// pollBlocksLocked records the drops of each block since the previous call, unless there are too many blocks.
func (c *dropCounterPoller) pollBlocksLocked(now time.Time) error {
	// If this call returns early, the next one has no counts to compare with.
	previous := c.drops
	c.drops = nil

	fills, err := c.readMapUsage()
	if err != nil {
		return err
	}
	blocks := 0
	for _, fill := range fills {
		blocks += fill.Entries
	}
	if blocks > maxPolledBlocks {
		return nil
	}

	drops := map[netip.Prefix]uint64{}
	err = c.forEachRule(func(r bpf.Rule) bool {
		if r.Drops > 0 {
			drops[r.Prefix] = r.Drops
		}
		if before := previous[r.Prefix]; previous != nil && r.Drops > before {
			c.rates.AddPackets(r.Prefix, dropReasonFor(r.Prefix), r.Drops-before, now)
		}
		return true
	})
	if err != nil {
		return err
	}
	c.drops = drops
	return nil
}

// dropReasonFor returns the name of the eBPF program's drop reason for a block of the prefix p.
func dropReasonFor(p netip.Prefix) string {
	isIPv4Address := p.Addr().Is4() && p.IsSingleIP()
	isSlash64 := p.Addr().Is6() && p.Bits() == 64
	if isIPv4Address || isSlash64 {
		return bpf.DropExact.String()
	}
	return bpf.DropCIDR.String()
}

// Top returns the blocks with the highest drop rates in descending order, and the total rate for each reason.
func (c *dropCounterPoller) Top(limit int, now time.Time) ([]control.Talker, map[string]float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rates.Top(limit, now)
}

// mergeExactRates corrects the sampled rates in rows with the exact rates of blocks, and adds the blocks that drop too
// few packets to be sampled. It returns up to limit rows, highest rate first.
func mergeExactRates(rows, exact []control.Talker, limit int) []control.Talker {
	for _, talker := range exact {
		i := slices.IndexFunc(rows, func(r control.Talker) bool { return r.Source == talker.Source })
		if i >= 0 {
			// Replace only the part of the rate that is due to the block. The source may have other drops too.
			row := &rows[i]
			reason := dropReasonFor(talker.Source)
			row.Rate += talker.Rate - row.Reasons[reason]
			row.Reasons[reason] = talker.Rate
			if len(row.Reasons) == 1 { // no part of the rate is an estimate any more
				row.Error = 0
			}
			continue
		}

		// Skip a blocked network whose busiest sources are already listed.
		if slices.ContainsFunc(rows, func(r control.Talker) bool { return talker.Source.Overlaps(r.Source) }) {
			continue
		}
		talker.Error = 0
		talker.Ports = []uint16{} // counters have no ports, and the JSON must not be null
		rows = append(rows, talker)
	}

	slices.SortStableFunc(rows, func(a, b control.Talker) int { return cmp.Compare(b.Rate, a.Rate) })
	return rows[:min(limit, len(rows))]
}
