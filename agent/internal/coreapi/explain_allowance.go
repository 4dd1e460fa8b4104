package coreapi

import (
	"fmt"
	"math"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/allowance"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
)

// addAllowance tells which allowance of nonexistent recipients a client has, if it has used any, and warns if the
// client is let through beyond it.
func (ex *Explainer) addAllowance(why *control.Why, now time.Time) {
	a := why.Prefix.Addr()
	if counts, ok := ex.opts.Engine.AllowanceOf(a, now); ok && math.Round(counts.Spent()) > 0 {
		why.Allowance = describeAllowance(&counts)
	}
	if warning, ok := ex.opts.Engine.GatewayWarning(a, now); ok {
		why.Warnings = append(why.Warnings, warning.Text)
	}
}

func describeAllowance(c *allowance.Counts) string {
	row := "a client without verified reverse DNS or earlier mail"
	if c.IsMailServer() {
		row = "a mail server"
	}
	text := fmt.Sprintf("nonexistent recipients: %.0f used of %.0f, the size for %s", c.Spent(), c.Size(), row)

	switch {
	case c.HasHardlyAnyHits():
		text += " that has ten or more of them for each valid one"
	case !c.HasMostlyMisses():
		text += "; this causes no block while about half of its recipients or more exist"
	}
	if c.Size() != allowance.Small && !c.IsFrozen() {
		text += fmt.Sprintf("; old log lines use none, and %d grow back each day", allowance.PerDay)
	}
	return text
}

// describeFirewall tells why a firewalled client gets no trials on the MX ports, and which it gets on the others.
func describeFirewall(p *engine.Probation, inFlood bool, now time.Time) string {
	text := fmt.Sprintf("firewalled: no trial on port 25 until %s, because it has exceeded its allowance of %d "+
		"nonexistent recipients; forward-confirmed reverse DNS for its address would end the firewall",
		control.LocalTime(p.FirewalledUntil), p.AllowanceSize)
	if p.Ordinary != trials.Firewalled {
		text += "; on the users' ports, " + describeNextTrial(p, inFlood, now)
	}
	return text
}
