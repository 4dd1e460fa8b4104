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

// TopHandler reports the sources with the most dropped packets.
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
	t := control.Top{
		Now:         now.UTC(),
		SampleEvery: bpf.SampleEvery,
		Window:      HalfLife.String(),
		Reasons:     map[string]float64{},
		Talkers:     []control.Talker{},
	}
	if h.opts.Shield == nil {
		return t, nil // a dry run drops nothing
	}
	var err error
	if t.Lost, err = h.opts.Shield.SamplesLost(); err != nil {
		return t, err
	}
	if err := h.dropCounters.Poll(now); err != nil {
		return t, err
	}
	exact, reasons := h.dropCounters.Top(limit, now)
	t.Reasons = reasons
	for _, k := range h.topSamples(limit, now) {
		row := control.Talker{
			Source:  k.Source,
			Rate:    k.Rate * bpf.SampleEvery,
			Error:   k.Error * bpf.SampleEvery,
			Reasons: k.Reasons,
			Ports:   k.Ports,
			Last:    k.LastSeen.UTC(),
		}
		scaleValues(row.Reasons, bpf.SampleEvery)
		t.Talkers = append(t.Talkers, row)
	}
	t.Talkers = mergeExactRates(t.Talkers, exact, limit)
	for i := range t.Talkers {
		row := &t.Talkers[i]
		if by := h.opts.Table.Decide(row.Source, now).By; by != nil {
			row.Block, row.Cause, row.Drops = by.Prefix, by.Cause.String(), datapath.DropCount(h.opts.Shield, by.Prefix)
		}
	}
	return t, nil
}

// RunSamples reads the samples of dropped packets until ctx ends. It must not be called in a dry run. A failure affects
// only `mxshieldctl top`.
func (h *TopHandler) RunSamples(ctx context.Context) {
	err := h.opts.Shield.Samples(ctx, func(x bpf.Sample) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.samples.Add(x.Source, x.Reason.String(), x.Port, x.Time)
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
