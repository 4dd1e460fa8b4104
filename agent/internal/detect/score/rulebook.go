package score

import (
	"math"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/sketch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// rulebook has the rules with the points of the config, and changes balances by them.
type rulebook struct {
	cfg       *Config
	rows      [numRules]row
	badFades  halfLife // of points against a source
	goodFades halfLife // of points for it
}

func (b *rulebook) init(cfg *Config) {
	b.cfg, b.rows = cfg, configured(cfg.Weights, cfg.Points)
	b.badFades.init(cfg.HalfLife)
	b.goodFades.init(creditHalfLife)
}

// weighs says whether events of a kind can move a balance.
func (b *rulebook) weighs(k maillog.Kind) bool {
	rule := ruleOf[k]
	return rule != noRule && b.rows[rule].points != [numCharges]float32{} || rule == noRule && b.cfg.Weights[k] > 0
}

// enough says whether points reach the threshold.
func (b *rulebook) enough(points float64) bool { return points >= b.cfg.Threshold*(1-rounding) }

// apply adds the points of a rule to the balances, and notes the rule in the ledger. worth is below 1 for a late event. It
// returns the charge of the rule.
func (b *rulebook) apply(r *record, l *ledger, rule Rule, times, worth float64) (charge Charge) {
	l.add(rule, times)
	for c, p := range b.rows[rule].points {
		if p != 0 {
			r.add(Charge(c), float64(p)*times*worth)
			charge = Charge(c)
		}
	}
	return charge
}

// forward lets the balances of r fade until the time at. If r is ahead of that already, it returns by how many seconds: the event is late
// and counts less. A record from the future (the wall clock was wrong) is set back without fading.
func (b *rulebook) forward(r *record, at, now uint32) (late uint32) {
	if r.at > now+clockSlack {
		r.at, r.flags = now, r.flags&^(flagMail|flagLogin)
	}
	if at <= r.at {
		return r.at - at
	}
	if days := at/86400 - r.at/86400; days > 0 {
		r.flags &^= flagMail | flagLogin
		r.ageFloors(days)
	}
	dt := at - r.at
	r.at = at
	for c, p := range r.balance {
		switch {
		case p > 0:
			r.balance[c] = max(fade(p, b.badFades.left(dt)), min(p, b.floor(r, Charge(c))))
		case p < 0:
			r.balance[c] = -fade(-p, b.goodFades.left(dt))
		}
	}
	if r.listed > 0 {
		r.listed = fade(r.listed, b.badFades.left(dt))
	}
	if day := uint8(at / 86400); day-r.since >= memoryDays || dt >= memoryDays*86400 {
		r.since, r.names, r.readers = day, 0, sketch.Hashes128{}
	}
	return 0
}

// fade multiplies points with a factor below 1. Less than a hundredth of a point becomes 0.
func fade(points float32, factor float64) float32 {
	if points = float32(float64(points) * factor); points < 0.01 {
		return 0
	}
	return points
}

// halfLife calculates 2^(-seconds/half-life). For up to 18 hours the result comes from two tables.
type halfLife struct {
	rate   float64 // 1/half-life in 1/s
	fine   [256]float64
	coarse [256]float64
}

func (h *halfLife) init(half time.Duration) {
	h.rate = 1 / half.Seconds()
	for i := range h.fine {
		h.fine[i], h.coarse[i] = math.Exp2(-float64(i)*h.rate), math.Exp2(-float64(i<<8)*h.rate)
	}
}

// left is the part that is left after so many seconds.
func (h *halfLife) left(seconds uint32) float64 {
	if seconds < 1<<16 {
		return h.fine[seconds&0xff] * h.coarse[seconds>>8]
	}
	return math.Exp2(-float64(seconds) * h.rate)
}
