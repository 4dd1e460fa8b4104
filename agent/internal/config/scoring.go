package config

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Scoring returns the configuration for the scorer. weights is either c.Weights or a copy that the caller has adjusted.
func (c *Config) Scoring(weights [maillog.NumKinds]float64, seed uint64) score.Config {
	v := score.DefaultConfig()
	b := c.Block
	v.Threshold = b.Threshold
	v.HalfLife = b.HalfLife
	v.BlockDuration = b.Duration
	v.MaxBlockDuration = b.MaxDuration
	v.IPv6Prefix = b.IPv6Prefix
	v.Weights = weights
	v.Seed = seed
	v.Points = c.RulePoints
	return v
}

// Settings returns the effective scoring settings.
func (c *Config) Settings() control.Settings {
	b := c.Block
	s := control.Settings{
		Threshold:       b.Threshold,
		HalfLifeSeconds: b.HalfLife.Seconds(),
		ForSeconds:      b.Duration.Seconds(),
		MaxSeconds:      b.MaxDuration.Seconds(),
		IPv6Prefix:      b.IPv6Prefix,
		Points:          score.EffectivePoints(c.Weights, c.RulePoints),
	}
	defaults := score.EffectivePoints(defaultWeights(), nil)
	for name := range defaults {
		if _, ok := s.Points[name]; !ok {
			s.Points[name] = 0
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.Points)) {
		if s.Points[name] != defaults[name] {
			s.Changed = append(s.Changed, name)
		}
	}
	return s
}

func defaultWeights() [maillog.NumKinds]float64 {
	w := score.DefaultWeights()
	w[maillog.DNSBLReject] = confirmedRejectWeight
	return w
}

// SourceOf returns the prefix that is scored and blocked for a: the address itself, or its IPv6 network.
func (c *Config) SourceOf(a netip.Addr) netip.Prefix { return block.SourceOf(a, c.Block.IPv6Prefix) }
