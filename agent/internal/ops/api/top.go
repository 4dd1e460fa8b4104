package api

import (
	"context"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/health"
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
// It combines two kinds of data from the eBPF filter. The filter samples one in bpf.SampleEvery dropped packets. Samples
// show the source and port of any drop, but miss slow sources. The filter also counts the drops of each block. Counters
// are exact, but do not cover other drops, such as those of rate limits.
type TopHandler struct {
	opts         TopOptions
	dropCounters *dropCounterPoller // nil in dry-run mode

	mu      sync.Mutex
	samples *Talkers // samples of dropped packets by source; guarded by mu
}

// NewTopHandler returns a new TopHandler that uses the dependencies in o.
func NewTopHandler(o TopOptions) *TopHandler {
	h := &TopHandler{opts: o, samples: NewTalkers(maxTalkers)}
	if o.Shield != nil {
		h.dropCounters = newDropCounterPoller(o.Shield)
	}
	return h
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

	// Extrapolate the samples, and correct them with the kernel's counters where a block has one.
	for _, talker := range h.topSamples(limit, now) {
		scaleValues(talker.Reasons, bpf.SampleEvery)
		top.Talkers = append(top.Talkers, control.Talker{
			Source:  talker.Source,
			Rate:    talker.Rate * bpf.SampleEvery,
			Error:   talker.Error * bpf.SampleEvery,
			Reasons: talker.Reasons,
			Ports:   talker.Ports,
			Last:    talker.LastSeen.UTC(),
		})
	}
	exact, reasons := h.dropCounters.Top(limit, now)
	top.Reasons = reasons
	top.Talkers = mergeExactRates(top.Talkers, exact, limit)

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

func (h *TopHandler) topSamples(limit int, now time.Time) []Talker {
	h.mu.Lock()
	defer h.mu.Unlock()
	list, _ := h.samples.Top(limit, now)
	return list
}

// RunCounters polls the drop counters of the blocks until ctx ends. It must not be called in a dry run.
func (h *TopHandler) RunCounters(ctx context.Context) { h.dropCounters.Run(ctx) }
