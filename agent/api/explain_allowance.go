package api

import (
	"fmt"
	"math"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
)

// addAllowance tells which allowance of nonexistent recipients a client has, if it has used any, and warns if the
// client is let through beyond it.
func (ex *Explainer) addAllowance(why *control.Why, now time.Time) {
	a := why.Prefix.Addr()
	if facts, decision := ex.opts.Engine.AllowanceDecision(a, now); math.Round(facts.Spent()) > 0 {
		text := allowance.Describe(facts, decision)
		if decision.Outcome == allowance.StillFirewalled && ex.opts.Probation == nil { // see describeFirewall
			text += " It is firewalled, so no trial on port 25 could end its block."
		}
		why.Allowance = text + allowance.DescribeRefill(facts, decision)
		if why.Decision.Drop && decision.IsBeyond() {
			why.ExceededAllowance = text
		}
	}
	if warning, ok := ex.opts.Engine.GatewayWarning(a, now); ok {
		why.Warnings = append(why.Warnings, warning.Text)
	}
}

// describeFirewall tells why a firewalled client gets no trials on the MX ports, and which it gets on the others.
func describeFirewall(p *engine.Probation, inFlood bool, now time.Time) string {
	text := fmt.Sprintf("It is firewalled, which means that it gets no trial on port 25 until %s. "+
		"It tried more than %d unknown recipients. Verified reverse DNS for its address would end the firewall.",
		control.LocalTime(p.FirewalledUntil), p.AllowanceSize)
	if p.Ordinary != trials.Firewalled {
		text += " The users' ports have their own trials. " + describeNextTrial(p, inFlood, now)
	}
	return text
}
