package config

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file validates the keys that determine when a client is blocked and for how long. Each offence in the mail log
// adds points to the client's score, which decays with a half-life. A score that reaches the threshold causes a block.
//
//	block: {threshold: 100, half_life: 90m, for: 72h, max: 7d}
//	weights: {unknown_recipient: 5}
//	traps: [honeypot@example.org]

// checkBlock validates the block section. Keys that are unset keep the defaults that c.cfg already holds.
func (c *checker) checkBlock(raw rawBlock) {
	settings := &c.cfg.Block
	settings.IncludePrivate = raw.Private

	c.setDuration(&settings.Duration, "block.for", raw.For, block.MaxAutomatic)
	c.setDuration(&settings.MaxDuration, "block.max", raw.Max, block.MaxAutomatic)
	c.setDuration(&settings.HalfLife, "block.half_life", raw.HalfLife, maxHalfLife)

	// An explicit block.max must not be shorter than block.for, whereas the default one is raised to match.
	if raw.Max != "" && settings.MaxDuration < settings.Duration {
		firstBlock := cmp.Or(raw.For, hint.Duration(settings.Duration))
		c.errorf("block.max", "raise block.max, the longest block for repeat offenders, or lower block.for",
			"%s is shorter than block.for (%s)", raw.Max, firstBlock)
	}
	settings.MaxDuration = max(settings.MaxDuration, settings.Duration)

	if threshold := raw.Threshold; threshold != nil {
		if math.IsNaN(*threshold) || *threshold < 1 || *threshold > 1e6 {
			c.errorf("block.threshold", "use a number from 1 to 1000000; the default is 100",
				"%s is out of range", describeValue(*threshold))
		}
		settings.Threshold = *threshold
	}

	if bits := raw.IPv6Prefix; bits != nil {
		if *bits != 64 && *bits != 56 && *bits != 48 {
			c.errorf("block.ipv6_prefix", "use 64, 56 or 48", "%d is out of range", *bits)
		}
		settings.IPv6Prefix = *bits
	}

	switch raw.Probation {
	case nil, true, "all": // the default
	case "known":
		settings.Probation = ProbationKnown
	case false: // also written as "off"
		settings.Probation = ProbationOff
	default:
		c.errorf("block.probation", "write probation: all, known or off",
			"expected all, known or off, got %s", describeValue(raw.Probation))
	}
}

const maxHalfLife = 7 * 24 * time.Hour

// setDuration parses text, the value of the key at, and stores it in dst. It records an error unless the duration is
// from one minute to longest. An empty text leaves dst unchanged.
func (c *checker) setDuration(dst *time.Duration, at, text string, longest time.Duration) {
	if text == "" {
		return
	}

	d, err := block.ParseDuration(text)
	switch {
	case err != nil:
		c.errorf(at, "use a duration such as 90m, 72h or 3d", "%v", err)
	case d < time.Minute || d > longest:
		c.errorf(at, "use a duration from 1m to "+hint.Duration(longest), "%s is out of range", text)
	default:
		*dst = d
	}
}

// GivesTrials reports whether this node gives trials. In a trial, a blocked client may connect for a while, and is
// unblocked if it behaves legitimately. A node without logs gives none, because it could not see the outcome.
func (c *Config) GivesTrials() bool { return c.Block.Probation != ProbationOff && !c.Logs.None }

// GivesTrialsToAll reports whether trials are also given to clients that have never had mail accepted or logged in.
func (c *Config) GivesTrialsToAll() bool { return c.GivesTrials() && c.Block.Probation == ProbationAll }

// checkWeights validates the weights key, which changes points. Each name in it is one of two things:
//
//   - a kind of log event, such as unknown_recipient. The weight scales all rules that score such events.
//   - a single scoring rule, such as unknown-to-bounce. The weight replaces the points of that rule.
func (c *checker) checkWeights(weights map[string]float64) {
	for _, name := range slices.Sorted(maps.Keys(weights)) {
		at := "weights." + name
		points := weights[name]
		kind, isParsed := maillog.ParseKind(name)
		isKind := isParsed && kind != maillog.None
		isRule := !isKind && slices.Contains(rules.Names(), name)

		switch {
		case !isKind && !isRule:
			advice := fmt.Sprintf("use an event kind (%s) or a rule (%s)",
				strings.Join(weightedKindNames(), ", "), strings.Join(rules.Names(), ", "))
			c.errorf("weights", advice, "unknown event kind or rule %q", name)
		case isKind && !kind.Has(maillog.Weighted):
			c.errorf(at, "remove the entry", "events of kind %s have no weight", name)
		case math.IsNaN(points) || points < 0 || points > 10000:
			c.errorf(at, "use a number from 0 to 10000; 0 disables the event kind or rule",
				"%s is out of range", describeValue(points))
		case isRule:
			c.cfg.setRulePoints(name, points)

			// The kind of this rule is off by default, but its events are offences if the rule has points.
			_, hasKindWeight := weights[maillog.RateLimit.String()]
			if name == rules.RateLimit.String() && points > 0 && !hasKindWeight {
				c.cfg.Weights[maillog.RateLimit] = maillog.RateLimit.Info().Weight
			}
		default:
			c.cfg.Weights[kind] = points

			// Unlike other rules, the one for no_rdns events is not scaled by the weight of their kind. So use the
			// weight as the points of that rule, unless the operator has also set those.
			_, hasOwnPoints := weights[rules.PTRRejectedName]
			if kind == maillog.NoRDNS && !hasOwnPoints {
				c.cfg.setRulePoints(rules.PTRRejectedName, points)
			}
		}
	}
}

func (c *Config) setRulePoints(rule string, points float64) {
	if c.RulePoints == nil {
		c.RulePoints = map[string]float64{}
	}
	c.RulePoints[rule] = points
}

// weightedKindNames returns the names of the event kinds that can have a weight.
func weightedKindNames() (names []string) {
	for kind := range maillog.NumKinds {
		if kind.Has(maillog.Weighted) {
			names = append(names, kind.String())
		}
	}
	return names
}

// checkTraps validates the spamtraps: addresses that no legitimate sender writes to.
func (c *checker) checkTraps(traps []string) {
	const advice = "use an email address such as honeypot@example.org or honeypot-*@example.org, " +
		`or a whole domain such as "@old.example.org"`
	if len(traps) > 0 {
		c.cfg.Traps = new(maillog.Traps)
	}

	for i, trap := range traps {
		if err := c.cfg.Traps.Add(trap); err != nil {
			c.errorf(fmt.Sprintf("traps[%d]", i), advice, "%v", err)
		}
	}
}
