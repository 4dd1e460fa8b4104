package coreapi

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/allowance"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
)

// addAllowance tells how much of its allowance of nonexistent recipients a client has used, if any.
func (ex *Explainer) addAllowance(why *control.Why, now time.Time) {
	if counts, ok := ex.opts.Engine.AllowanceOf(why.Prefix.Addr(), now); ok && counts.Used >= 1 {
		why.Allowance = describeAllowance(&counts, now)
	}
}

func describeAllowance(c *allowance.Counts, now time.Time) string {
	used := fmt.Sprintf("nonexistent recipients: %.0f used", c.Used)
	if c.IsFirewalled(now) {
		return used + ", none left; no more are allowed before the block ends"
	}

	used += fmt.Sprintf(", %d left", int(max(0, c.Left)))
	if end := time.Unix(c.DrainsUntil, 0); now.Before(end) {
		return used + " until " + control.LocalTime(end) + ", so that its queue can drain"
	}
	return fmt.Sprintf("%s; %d are added each day, up to %d", used, allowance.PerDay, allowance.Max)
}

// describeFirewall tells why a firewalled client gets no trials on the MX ports, and which it gets on the others.
func describeFirewall(p *engine.Probation, inFlood bool, now time.Time) string {
	text := "firewalled: no trial on port 25 until " + control.LocalTime(p.FirewalledUntil) + ", because this new " +
		"client has exceeded its allowance, and most of its recipients do not exist"
	if p.Ordinary != trials.Firewalled {
		text += "; on the users' ports, " + describeNextTrial(p, inFlood, now)
	}
	return text
}
