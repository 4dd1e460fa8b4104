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
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config/rules"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file validates the keys that determine when a source is blocked and for how long.

func (c *checker) checkBlock(f *rawConfig) {
	b := &c.cfg.Block
	dur := func(key, val string, to *time.Duration, min, max time.Duration) {
		if val == "" {
			return
		}
		d, err := block.ParseDuration(val)
		switch {
		case err != nil:
			c.errorf("$.block."+key, "use a duration such as 90m, 72h or 3d", "%v", err)
		case d < min || d > max:
			c.errorf("$.block."+key, fmt.Sprintf("use a duration from %s to %s", hint.Duration(min), hint.Duration(max)), "%s is out of range", val)
		default:
			*to = d
		}
	}
	dur("for", f.Block.For, &b.Duration, time.Minute, block.MaxAutomatic)
	dur("max", f.Block.Max, &b.MaxDuration, time.Minute, block.MaxAutomatic)
	dur("half_life", f.Block.HalfLife, &b.HalfLife, time.Minute, 7*24*time.Hour)
	if b.MaxDuration < b.Duration {
		if f.Block.Max != "" {
			c.errorf("$.block.max", "raise block.max, the longest block for repeat offenders, or lower block.for", "%s is shorter than block.for (%s)", f.Block.Max, cmp.Or(f.Block.For, hint.Duration(b.Duration)))
		} else {
			b.MaxDuration = b.Duration
		}
	}
	if t := f.Block.Threshold; t != nil {
		if math.IsNaN(*t) || *t < 1 || *t > 1e6 {
			c.errorf("$.block.threshold", "use a number from 1 to 1000000; the default is 100", "%s is out of range", describeValue(*t))
		}
		b.Threshold = *t
	}
	if n := f.Block.IPv6Prefix; n != nil {
		if *n != 64 && *n != 56 && *n != 48 {
			c.errorf("$.block.ipv6_prefix", "use 64, 56 or 48", "%d is out of range", *n)
		}
		b.IPv6Prefix = *n
	}
	b.IncludePrivate = f.Block.Private
	switch f.Block.Probation {
	case nil, true, "all":
	case "known":
		b.Probation = ProbationKnown
	case false:
		b.Probation = ProbationOff
	default:
		c.errorf("$.block.probation", "write probation: all, known or off", "expected all, known or off, got %s", describeValue(f.Block.Probation))
	}
}

// GivesTrials reports whether this node gives trial connections. Without logs, it could not see their outcome.
func (c *Config) GivesTrials() bool { return c.Block.Probation != ProbationOff && !c.Logs.None }

// GivesTrialsToAll reports whether unknown clients get trial connections too.
func (c *Config) GivesTrialsToAll() bool { return c.GivesTrials() && c.Block.Probation == ProbationAll }

// checkWeights validates the weights key, which assigns points to event kinds and scoring rules.
func (c *checker) checkWeights(list map[string]float64) {
	cfg := c.cfg
	for _, name := range slices.Sorted(maps.Keys(list)) {
		w := list[name]
		k, ok := maillog.ParseKind(name)
		ok = ok && k != maillog.None
		rule := !ok && slices.Contains(rules.Names(), name)
		switch at := "$.weights." + name; {
		case !ok && !rule:
			c.errorf("$.weights", "use an event kind ("+strings.Join(weightNames(), ", ")+") or a rule ("+strings.Join(rules.Names(), ", ")+")", "unknown event kind or rule %q", name)
		case !rule && !k.Has(maillog.Weighted):
			c.errorf(at, "remove the entry", "events of kind %s have no weight", name)
		case math.IsNaN(w) || w < 0 || w > 10000:
			c.errorf(at, "use a number from 0 to 10000; 0 disables the event kind or rule", "%s is out of range", describeValue(w))
		case rule:
			cfg.setRulePoints(name, w)
		default:
			cfg.Weights[k] = w
			if _, explicit := list[rules.PTRRejectedName]; k == maillog.NoRDNS && !explicit {
				cfg.setRulePoints(rules.PTRRejectedName, w) // the rule has 1 point, so scaling it by w gives w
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

func (c *checker) checkTraps(list []string) {
	cfg := c.cfg
	for i, s := range list {
		if cfg.Traps == nil {
			cfg.Traps = new(maillog.Traps)
		}
		if err := cfg.Traps.Add(s); err != nil {
			c.errorf(fmt.Sprintf("$.traps[%d]", i), "use an email address such as honeypot@example.org or honeypot-*@example.org, or a whole domain such as \"@old.example.org\"", "%v", err)
		}
	}
}

func weightNames() (list []string) {
	for k := maillog.None; k < maillog.NumKinds; k++ {
		if k.Has(maillog.Weighted) {
			list = append(list, k.String())
		}
	}
	return list
}
