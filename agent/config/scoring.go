package config

import (
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Scoring holds the settings that determine which clients are blocked, and for how long. Each offence in the mail log
// adds points to the client's score, and the client is blocked when that reaches Block.Threshold. Package rules has the
// default points, which Weights and RulePoints change.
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

// Settings returns the effective settings as the status shows them, with the names whose points differ from the
// defaults.
func (s *Scoring) Settings() control.Settings {
	settings := control.Settings{
		Threshold:       s.Block.Threshold,
		HalfLifeSeconds: s.Block.HalfLife.Seconds(),
		ForSeconds:      s.Block.Duration.Seconds(),
		MaxSeconds:      s.Block.MaxDuration.Seconds(),
		IPv6Prefix:      s.Block.IPv6Prefix,
		Points:          rules.EffectivePoints(s.Weights, s.RulePoints),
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

// dnsblRejectWeight is the default weight of an MTA's DNSBL rejection. It adds no points, but counts against a trial.
const dnsblRejectWeight = 20

// ListingWeight returns the factor for the points of a listing on dns.lists.
func (s *Scoring) ListingWeight() float64 {
	return float64(rules.Configure(s.Weights, s.RulePoints)[rules.DNSBLListed].Points[rules.CategorySpam])
}

// A RejectionRule holds what the weights change about the blocks for the MTA's DNSBL rejections.
type RejectionRule struct {
	IsOff bool
	// MinRejections is the number of rejections that a block needs besides two sessions. They decay with HalfLife.
	MinRejections float64
	HalfLife      time.Duration
}

// RejectionRule returns the rule for DNSBL rejections. If a config sets dns.lists and lowers the points of a rejection,
// a block needs as many rejections as would reach the threshold with those points.
func (c *Config) RejectionRule() RejectionRule {
	points := c.Weights[maillog.DNSBLReject]
	if !c.DNS.DetectLists {
		points *= c.ListingWeight()
	}

	if c.DNS.DetectLists || points <= 0 || points >= dnsblRejectWeight {
		return RejectionRule{IsOff: points <= 0}
	}
	return RejectionRule{MinRejections: math.Ceil(c.Block.Threshold / points), HalfLife: c.Block.HalfLife}
}

// defaultWeights returns the weight of each kind of log event in an empty config.
func defaultWeights() [maillog.NumKinds]float64 {
	weights := rules.DefaultWeights()
	weights[maillog.DNSBLReject] = dnsblRejectWeight
	weights[maillog.RateLimit] = 0 // a queue hits a limit once for each message
	return weights
}

// SourceOf returns the prefix that is scored and blocked for a: the address itself, or its IPv6 network.
func (b *Block) SourceOf(a netip.Addr) netip.Prefix { return block.SourceOf(a, b.IPv6Prefix) }
