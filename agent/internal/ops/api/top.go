package api

import (
	"context"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/bpf"
)

// maxTalkers is how many sources of dropped packets are counted separately.
const maxTalkers = 1024

// dropSamples counts samples of dropped packets by source.
type dropSamples struct {
	shield *bpf.Shield
	alarms *health.Warnings

	mu      sync.Mutex
	talkers *Talkers // guarded by mu
}

func newDropSamples(shield *bpf.Shield, alarms *health.Warnings) *dropSamples {
	return &dropSamples{shield: shield, alarms: alarms, talkers: NewTalkers(maxTalkers)}
}

// Run reads the samples until ctx ends. If that fails, only `top` is affected.
func (s *dropSamples) Run(ctx context.Context) {
	err := s.shield.Samples(ctx, func(x bpf.Sample) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.talkers.Add(x.Source, x.Reason.String(), x.Port, x.Time)
	})
	if err != nil {
		s.alarms.Warn("samples", "dropped packets are not sampled any more, and top shows none", err)
	}
}

func (s *dropSamples) top(limit int, now time.Time) ([]Talker, map[string]float64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.talkers.Top(limit, now)
}

// Top answers `top`.
func (d *Server) Top(limit int) (control.Top, error) {
	now := time.Now()
	t := control.Top{Now: now.UTC(), SampleEvery: bpf.SampleEvery, Window: HalfLife.String(), Reasons: map[string]float64{}, Talkers: []control.Talker{}}
	if d.shield == nil {
		return t, nil // a dry run drops nothing
	}
	var err error
	if t.Lost, err = d.shield.SamplesLost(); err != nil {
		return t, err
	}
	if err := d.Drops.Look(now); err != nil {
		return t, err
	}
	exact, reasons := d.Drops.Top(limit, now)
	t.Reasons = reasons
	list, _ := d.Samples.top(limit, now)
	for _, k := range list {
		row := control.Talker{Source: k.Source, Rate: k.Rate * bpf.SampleEvery, Error: k.Error * bpf.SampleEvery, Reasons: k.Reasons, Ports: k.Ports, Last: k.Last.UTC()}
		for r := range row.Reasons {
			row.Reasons[r] *= bpf.SampleEvery
		}
		t.Talkers = append(t.Talkers, row)
	}
	t.Talkers = withExact(t.Talkers, exact, limit)
	for i := range t.Talkers {
		row := &t.Talkers[i]
		if by := d.Core.Table.Decide(row.Source, now).By; by != nil {
			row.Block, row.Cause, row.Drops = by.Prefix, by.Cause.String(), datapath.DropsOf(d.shield, by.Prefix)
		}
	}
	return t, nil
}

// limits is what status says of them; nil if there are none.
func limits(cfg *config.Config) *control.Limits {
	l := cfg.Limits
	if l.SYNPerSource == 0 && l.SYNTotal == 0 || cfg.DryRun {
		return nil
	}
	return &control.Limits{
		SYNPerSource: l.SYNPerSource, SourceBurst: l.SYNPerSource * bpf.SourceBurst,
		SYNTotal: l.SYNTotal, TotalBurst: l.SYNTotal * bpf.TotalBurst,
	}
}
