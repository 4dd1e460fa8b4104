package api

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
)

// explainProbation tells when a blocked address gets its next trial, or why it gets none. It returns "" for a block
// that does not come from scoring, and if this node gives no trials.
func (h *Explainer) explainProbation(a netip.Addr, now time.Time) string {
	p, ok := h.opts.Engine.ProbationOf(a, now)
	if !ok || h.opts.Probation == nil {
		return ""
	}
	proof, history := "an accepted message", "accepted mail or logins"
	if p.NeedsLogin {
		proof, history = "a successful login", "logins"
	}
	unknown := "no trials, because the client had no " + history + " before its first block, and "
	switch {
	case p.IsDenied:
		return unknown + "either block.probation is `known` or the cause is a spamtrap or a DNSBL listing"
	case p.OtherNode != "":
		return fmt.Sprintf("no trials on this node, because it has not rejected an unknown recipient since its start; ask node %.64s", p.OtherNode)
	case !p.Next.Before(p.Until):
		return "no further trial before the block ends"
	}
	text := "the next trial begins with the client's next connection"
	switch {
	case p.Next.After(now):
		text = "the next trial is allowed at " + control.LocalTime(p.Next)
	case h.opts.Probation.IsSuspended():
		text = "a trial is due, but waits for the end of the flood"
	}
	if p.NeedsServerName {
		text += ", if the client has a mail server's name"
	}
	text += fmt.Sprintf("; %s in a trial (%s) lifts the block", proof, hint.Count(p.Connections, "connection", "connections"))
	if p.Trials > 0 {
		text += "; " + hint.Count(p.Trials, "trial", "trials") + " so far"
	}
	return text
}
