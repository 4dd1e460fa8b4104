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
	samples      *dropSamples
	dropCounters *dropCounterPoller // nil in dry-run mode
}

// NewTopHandler returns a new TopHandler that uses the dependencies in o.
func NewTopHandler(o TopOptions) *TopHandler {
	h := &TopHandler{opts: o, samples: newDropSamples(o.Shield, o.Warnings)}
	if o.Shield != nil {
		h.dropCounters = newDropCounterPoller(o.Shield)
	}
	return h
}

// maxTalkers is the maximum number of sources whose dropped packets are tracked individually for `mxshieldctl top`.
const maxTalkers = 1024

// dropSamples counts samples of dropped packets by source.
type dropSamples struct {
	shield   *bpf.Shield
	warnings *health.Warnings

	mu      sync.Mutex
	talkers *Talkers // guarded by mu
}

func newDropSamples(shield *bpf.Shield, warnings *health.Warnings) *dropSamples {
	return &dropSamples{shield: shield, warnings: warnings, talkers: NewTalkers(maxTalkers)}
}

// Run reads the samples until ctx is done. A failure affects only `mxshieldctl top`.
func (s *dropSamples) Run(ctx context.Context) {
	err := s.shield.Samples(ctx, func(x bpf.Sample) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.talkers.Add(x.Source, x.Reason.String(), x.Port, x.Time)
	})
	if err != nil {
		s.warnings.Warn("samples", "packet sampling has stopped, so `mxshieldctl top` is incomplete", err)
	}
}

func (s *dropSamples) top(limit int, now time.Time) ([]Talker, map[string]float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.talkers.Top(limit, now)
}

// Top serves `mxshieldctl top`.
func (h *TopHandler) Top(limit int) (control.Top, error) {
	now := time.Now()
	t := control.Top{Now: now.UTC(), SampleEvery: bpf.SampleEvery, Window: HalfLife.String(), Reasons: map[string]float64{}, Talkers: []control.Talker{}}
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
	list, _ := h.samples.top(limit, now)
	for _, k := range list {
		row := control.Talker{Source: k.Source, Rate: k.Rate * bpf.SampleEvery, Error: k.Error * bpf.SampleEvery, Reasons: k.Reasons, Ports: k.Ports, Last: k.LastSeen.UTC()}
		for r := range row.Reasons {
			row.Reasons[r] *= bpf.SampleEvery
		}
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

// RunSamples reads the samples of dropped packets until ctx ends. It must not be called in a dry run.
func (h *TopHandler) RunSamples(ctx context.Context) { h.samples.Run(ctx) }

// RunCounters polls the drop counters of the blocks until ctx ends. It must not be called in a dry run.
func (h *TopHandler) RunCounters(ctx context.Context) { h.dropCounters.Run(ctx) }
