package api

import (
	"context"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task"
	"github.com/mxshield/mxshield/bpf"
)

// TopOptions holds the dependencies of TopHandler.
type TopOptions struct {
	Warnings *health.Warnings
	Table    *block.Table
	Shield   *bpf.Shield // nil in dry-run mode
}

// TopHandler reports the sources with the most dropped packets, which are called talkers.
//
// It combines two kinds of data from the eBPF filter. The filter samples one in bpf.SampleEvery dropped packets.
// Samples show the source and port of any drop, but miss slow sources. The filter also counts the drops of each block.
// Counters are exact, but do not cover other drops, such as those of rate limits.
type TopHandler struct {
	opts         TopOptions
	dropCounters *dropCounterPoller // unused in dry-run mode

	mu      sync.Mutex
	samples *Talkers // samples of dropped packets by source; guarded by mu
}

// NewTopHandler returns a new TopHandler that uses the dependencies in o.
func NewTopHandler(o TopOptions) *TopHandler {
	return &TopHandler{opts: o, dropCounters: newDropCounterPoller(o.Shield), samples: NewTalkers(maxTalkers)}
}

// maxTalkers is the maximum number of sources whose dropped packets are tracked individually for `mxshieldctl top`.
const maxTalkers = 1024

// Top serves `mxshieldctl top`.
func (h *TopHandler) Top(limit int) (control.Top, error) {
	now := time.Now()
	top := control.Top{
		Now:         now.UTC(),
		SampleEvery: bpf.SampleEvery,
		Window:      HalfLife.String(),
		Reasons:     map[string]float64{},
		Talkers:     []control.Talker{},
	}
	if h.opts.Shield == nil {
		return top, nil // a dry run drops nothing
	}

	var err error
	top.Lost, err = h.opts.Shield.SamplesLost()
	if err != nil {
		return top, err
	}
	if err := h.dropCounters.Poll(now); err != nil {
		return top, err
	}

	// Correct the sampled rates with the kernel's counters where a block has one.
	sampled := h.topSamples(limit, now)
	exact, reasons := h.dropCounters.Top(limit, now)
	top.Reasons = reasons
	top.Talkers = append(top.Talkers, mergeExactRates(sampled, exact, limit)...)

	// Name the block that causes the drops.
	for i := range top.Talkers {
		row := &top.Talkers[i]
		if by := h.opts.Table.Decide(row.Source, now).By; by != nil {
			row.Block = by.Prefix
			row.Cause = by.Cause.String()
			row.Drops = datapath.DropCount(h.opts.Shield, by.Prefix)
		}
	}
	return top, nil
}

// RunSamples reads the samples of dropped packets until ctx ends. It must not be called in a dry run. A failure affects
// only `mxshieldctl top`.
func (h *TopHandler) RunSamples(ctx context.Context) {
	err := h.opts.Shield.Samples(ctx, func(sample bpf.Sample) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.samples.Add(sample.Source, sample.Reason.String(), sample.Port, sample.Time)
	})
	if err != nil {
		h.opts.Warnings.Warn("samples", "packet sampling has stopped, so `mxshieldctl top` is incomplete", err)
	}
}

// topSamples returns the sources with the most samples, with their rates extrapolated to all dropped packets.
func (h *TopHandler) topSamples(limit int, now time.Time) []control.Talker {
	h.mu.Lock()
	defer h.mu.Unlock()

	talkers, _ := h.samples.Top(limit, now)
	for i := range talkers {
		talker := &talkers[i]
		talker.Rate *= bpf.SampleEvery
		talker.Error *= bpf.SampleEvery
		scaleValues(talker.Reasons, bpf.SampleEvery)
	}
	return talkers
}

// RunCounters polls the drop counters of the blocks until ctx ends. It must not be called in a dry run.
func (h *TopHandler) RunCounters(ctx context.Context) {
	// The poll error is ignored here because `mxshieldctl status` and `mxshieldctl top` report it.
	poll := func(now time.Time) { _ = h.dropCounters.Poll(now) }
	poll(time.Now())
	task.Every(ctx, dropPollInterval, poll)
}
