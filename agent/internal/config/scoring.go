package config

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// Scoring holds the settings that determine which clients are blocked, and for how long.
type Scoring struct {
	Block      Block
	Weights    [maillog.NumKinds]float64 // points by kind of log event
	RulePoints map[string]float64        // point overrides by scoring rule name; nil uses the defaults
}

// DefaultBlock returns the settings of an empty block section.
func DefaultBlock() Block {
	return Block{
		Duration:    72 * time.Hour,
		MaxDuration: 168 * time.Hour,
		HalfLife:    90 * time.Minute,
		Threshold:   100,
		IPv6Prefix:  64,
	}
}

// Settings returns the effective scoring settings.
func (c *Scoring) Settings() control.Settings {
	b := c.Block
	settings := control.Settings{
		Threshold:       b.Threshold,
		HalfLifeSeconds: b.HalfLife.Seconds(),
		ForSeconds:      b.Duration.Seconds(),
		MaxSeconds:      b.MaxDuration.Seconds(),
		IPv6Prefix:      b.IPv6Prefix,
		Points:          rules.EffectivePoints(c.Weights, c.RulePoints),
	}

	// List every name that has default points, also if the config has disabled it.
	defaults := rules.EffectivePoints(defaultWeights(), nil)
	for name := range defaults {
		if _, ok := settings.Points[name]; !ok {
			settings.Points[name] = 0
		}
	}

	for _, name := range slices.Sorted(maps.Keys(settings.Points)) {
		if settings.Points[name] != defaults[name] {
			settings.Changed = append(settings.Changed, name)
		}
	}
	return settings
}

func defaultWeights() [maillog.NumKinds]float64 {
	w := rules.DefaultWeights()
	w[maillog.DNSBLReject] = confirmedRejectWeight
	return w
}

// SourceOf returns the prefix that is scored and blocked for a: the address itself, or its IPv6 network.
func (b *Block) SourceOf(a netip.Addr) netip.Prefix { return block.SourceOf(a, b.IPv6Prefix) }
