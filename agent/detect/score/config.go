package score

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// Config configures a Scorer. Start from NewConfig or DefaultConfig. The Scorer relies on the ranges that package
// config enforces, and does not check them again.
type Config struct {
	config.Block // the threshold, the half-life of points, the durations of blocks, and the size of an IPv6 source

	Weights [maillog.NumKinds]float64 // weight of each event kind, relative to DefaultWeights
	Points  map[string]float64        // overrides the points of rules, by rule name

	MaxSources int    // maximum number of tracked sources; each takes about 90 bytes
	MaxNames   int    // capacity of each set of recent names
	Seed       uint64 // hash seed; secret, so that attackers cannot force collisions

	// TrustedNow, if not nil, converts a reading of the system clock to the time by which records are dated and aged;
	// see block.Table.TrustedNow. The methods of Scorer take the system clock as now, but the trusted time in events.
	TrustedNow func(now time.Time) time.Time
	// Blocked, if not nil, reports whether a source is already blocked on the ports that scope covers.
	Blocked func(source netip.Prefix, scope block.Scope, now time.Time) bool
	// Exempt, if not nil, reports whether all of p is exempt from automatic blocks. The offences of an exempt address
	// never count against others: they add nothing to a network, or to an IPv6 source that is only partly exempt.
	Exempt func(p netip.Prefix, now time.Time) bool
	// IsKnown reports whether a client is a known client. Only ObserveInto calls it.
	IsKnown func(netip.Addr, Credit) bool
	// OnNetworkSuppressed, if not nil, is called when a network reaches its block threshold but is not blocked, because
	// the installation is younger than NewInstallPeriod.
	OnNetworkSuppressed func(network netip.Prefix)
}

// DefaultConfig returns the default scoring configuration.
func DefaultConfig() Config {
	return NewConfig(config.Default().Scoring, 0)
}

// NewConfig returns the configuration for the given settings and hash seed.
func NewConfig(s config.Scoring, seed uint64) Config {
	return Config{
		Block:      s.Block,
		Weights:    s.Weights,
		Points:     s.RulePoints,
		Seed:       seed,
		MaxSources: 1 << 20,
		MaxNames:   maxRecentKeys,
		IsKnown:    func(_ netip.Addr, c Credit) bool { return c != Credit{} }, // package history knows more
	}
}

// blockEnd returns the end of a block in whole seconds. A first block lasts d, and each earlier block doubles that, up
// to MaxDuration.
func (cfg *Config) blockEnd(start time.Time, d time.Duration, priorBlocks uint8) time.Time {
	for ; priorBlocks > 0 && d < cfg.MaxDuration; priorBlocks-- {
		d *= 2
	}
	seconds := uint32(min(d, cfg.MaxDuration) / time.Second)
	return timeFromUnix(unixSeconds(start) + seconds)
}

// isTooOld reports whether an event is too old to cause a verdict, which is the case after one half-life.
func (cfg *Config) isTooOld(t timing) bool {
	return t.now > t.at && time.Duration(t.now-t.at)*time.Second > cfg.HalfLife
}
