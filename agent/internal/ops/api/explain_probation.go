package api

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/trials"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// addProbation adds the last and the next trial of a blocked client to w. It adds nothing for a block that a trial
// cannot lift, or if this node gives no trials.
func (h *Explainer) addProbation(w *control.Why, now time.Time) {
	p, ok := h.opts.Engine.ProbationOf(w.Prefix.Addr(), now)
	if !ok || h.opts.Probation == nil {
		return
	}
	if w.Prefix.Bits() < p.Client.Bits() {
		w.Parole = "each client in this network has its own trials; look up its IP address to see them"
		return
	}

	w.Probation = probationFields(&p)
	w.Parole = describeLastTrial(&p) + describeNextTrial(&p, h.opts.Probation.IsSuspended(), now)
}

// outcomeNames holds the values of control.Probation.LastOutcome.
var outcomeNames = map[trials.Outcome]string{
	trials.Running: "running",
	trials.Expired: "expired",
	trials.Failed:  "failed",
	trials.Passed:  "passed",
}

func probationFields(p *engine.Probation) *control.Probation {
	fields := &control.Probation{Trials: p.Trials, LastOutcome: outcomeNames[p.Last.Outcome], LastEnd: p.Last.End.UTC()}
	getsTrials := !p.IsDenied && p.OtherNode == "" && p.Next.Before(p.Until)
	if getsTrials && p.Last.Outcome != trials.Running {
		fields.Next = p.Next.UTC()
	}
	return fields
}

// describeProof returns what a client needs to pass a trial.
func describeProof(p *engine.Probation) string {
	if p.NeedsLogin {
		return "a successful login"
	}
	return "an accepted message"
}

// describeLastTrial returns a clause about how the last trial ended, followed by a semicolon, or "" if there is none.
func describeLastTrial(p *engine.Probation) string {
	end := control.LocalTime(p.Last.End)
	switch p.Last.Outcome {
	case trials.Expired:
		return fmt.Sprintf("the last trial ended at %s without %s; ", end, describeProof(p))
	case trials.Failed:
		if p.IsListing && p.Last.Offence == maillog.DNSBLReject {
			return fmt.Sprintf("the last trial failed at %s, because the client was still listed; ", end)
		}
		return fmt.Sprintf("the last trial failed at %s (%s); ", end, describeBudget(&p.Last))
	case trials.Passed:
		return fmt.Sprintf("the client passed its last trial at %s, but is blocked for other offenses; ", end)
	}
	return ""
}

func describeBudget(t *trials.Trial) string {
	text := fmt.Sprintf("%.0f points against a budget of %d", t.Points, trials.Budget)
	if label := t.Offence.Info().Label.Plural; label != "" {
		text += ", most recently for " + label
	}
	return text
}

// describeNextTrial tells when the client gets its next trial, or why it gets none.
func describeNextTrial(p *engine.Probation, inFlood bool, now time.Time) string {
	isRunning := p.Last.Outcome == trials.Running
	var text string
	switch {
	case isRunning:
		text = fmt.Sprintf("a trial is running until %s (%s)", control.LocalTime(p.Last.End), describeBudget(&p.Last))
	case p.IsDenied:
		history := "accepted mail or logins"
		if p.NeedsLogin {
			history = "logins"
		}
		return "no trials, because the client had no " + history + " before its first block, " +
			"and either block.probation is `known` or the cause is a spamtrap or a DNSBL listing"
	case p.OtherNode != "":
		return fmt.Sprintf("no trials on this node, because it has not rejected an unknown recipient since its start; "+
			"ask node %.64s", p.OtherNode)
	case !p.Next.Before(p.Until):
		return "no further trial before the block ends"
	case p.Next.After(now):
		text = "the next trial is allowed at " + control.LocalTime(p.Next)
	case inFlood:
		text = "a trial is due, but waits for the end of the flood"
	default:
		text = "the next trial begins with the client's next connection"
	}

	if p.NeedsServerName && !isRunning {
		text += ", if the client has a mail server's name"
	}
	text += "; " + describeProof(p) + " in a trial lifts the block"
	if p.Trials > 0 {
		text += "; " + hint.Count(p.Trials, "trial", "trials") + " so far"
	}
	return text
}
