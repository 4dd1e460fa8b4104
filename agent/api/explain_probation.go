package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/trials"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// A blocked client may be legitimate, so the agent lets it connect from time to time. This is called a trial. The
// client passes if it delivers mail or logs in, which lifts the block. It fails if its offences use up a budget of
// points. This file describes the trials for `mxshieldctl why`, for example:
//
//	From 2026-03-01 11:05:00 UTC, it is let in once more if it keeps retrying. A delivered message then ends the block.

// addProbation adds the trials of a blocked client to why, as data (Probation) and as text (Parole and TrialDetails).
// It adds nothing for a block that a trial cannot lift, or if this node gives no trials.
func (ex *Explainer) addProbation(why *control.Why, now time.Time) {
	probation, ok := ex.opts.Engine.ProbationOf(why.Prefix.Addr(), now)
	if !ok || ex.opts.Probation == nil {
		return
	}
	if why.Prefix.Bits() < probation.Client.Bits() {
		why.Parole = "Each client in this network has its own trials. Look up its IP address to see them."
		return
	}

	why.Probation = probationFields(&probation)
	why.Parole = describeTrials(&probation, ex.opts.Probation.IsSuspended(), now)
	why.TrialDetails = describeTrialDetails(&probation, now)
}

// outcomeNames holds the values of control.Probation.LastOutcome.
var outcomeNames = map[trials.Outcome]string{
	trials.Running: "running",
	trials.Expired: "expired",
	trials.Failed:  "failed",
	trials.Passed:  "passed",
}

// probationFields returns the state of the trials for JSON.
func probationFields(p *engine.Probation) *control.Probation {
	fields := &control.Probation{
		Trials:      p.Trials,
		LastOutcome: outcomeNames[p.Last.Outcome],
		LastEnd:     p.Last.End.UTC(),
		NextDaily:   p.NextDaily.UTC(),
		DailyEnd:    p.LastDaily.End.UTC(),

		FirewalledUntil: p.FirewalledUntil.UTC(),
	}
	if p.Last.Outcome != trials.Running && noTrialReason(p) == "" {
		fields.Next = p.Next.UTC()
	}
	return fields
}

// sentences collects the sentences of a paragraph.
type sentences []string

func (s *sentences) addf(format string, args ...any) { *s = append(*s, fmt.Sprintf(format, args...)) }

// describeTrials tells how the last trial ended, when the client is let in next, and what then ends its block.
func describeTrials(p *engine.Probation, inFlood bool, now time.Time) string {
	if p.IsFirewalled {
		return describeFirewall(p, inFlood, now)
	}
	return describeLastTrial(p) + describeNextTrial(p, inFlood, now)
}

// describeLastTrial returns a sentence about how the last trial ended, followed by a space, or "" if there is none.
func describeLastTrial(p *engine.Probation) string {
	end := control.LocalTime(p.Last.End)
	switch p.Last.Outcome {
	case trials.Expired:
		return "Its last trial timed out at " + end + ". "
	case trials.Failed:
		if p.IsListing && p.Last.Offence == maillog.DNSBLReject {
			return "Its last trial failed at " + end + ", because it was still listed. "
		}
		return "Its last trial failed at " + end + control.Parenthesize(p.Last.Offence.Info().Label.Plural) + ". "
	case trials.Passed:
		return "It passed its last trial at " + end + ", but is blocked for other offences. "
	}
	return ""
}

// describeNextTrial tells when the client is let in and what then ends its block, or why it gets no trial.
func describeNextTrial(p *engine.Probation, inFlood bool, now time.Time) string {
	proof := "A delivered message then ends the block."
	switch {
	case p.NeedsLogin:
		proof = "A successful login then ends the block."
	case p.LastDaily.Outcome == trials.Running && p.LastDaily.Points >= trials.Budget:
		proof = "The block ends after a delivered message and an hour without offences."
	case p.Daily.Admits():
		proof = "If it delivers a message and causes few errors, the block ends after that trial."
	}

	noTrial := noTrialReason(p)
	hasDaily := !p.NextDaily.IsZero() && p.NextDaily.Before(p.Until) && !p.NeedsLogin
	isDailyFirst := p.Next.After(now) && p.NextDaily.Before(p.Next)
	switch {
	case p.LastDaily.Outcome == trials.Running && !p.NeedsLogin:
		return "It is let in now to deliver its queued mail. " + proof
	case p.Last.Outcome == trials.Running:
		return "It is let in until " + control.LocalTime(p.Last.End) + ". " + proof
	case hasDaily && (noTrial != "" || isDailyFirst):
		return describeStart(p.NextDaily, inFlood, now) + " it is let in to deliver its queued mail. " +
			"A delivered message can then end the block."
	case noTrial != "":
		return noTrial
	}

	text := describeStart(p.Next, inFlood, now) + " it is let in once more"
	if !p.RetryBy.IsZero() {
		text += " if it keeps retrying"
	}
	if p.NeedsServerName {
		text += ". It needs non-generic reverse DNS for that"
	}
	return text + ". " + proof
}

// describeStart returns the first words of a sentence about a trial that is due at the given time.
func describeStart(due time.Time, inFlood bool, now time.Time) string {
	switch {
	case due.After(now):
		return "From " + control.LocalTime(due) + ","
	case inFlood:
		return "After the current flood,"
	}
	return "A trial is due, so"
}

// describeTrialDetails returns the counts, budgets and deadlines that describeTrials omits.
func describeTrialDetails(p *engine.Probation, now time.Time) string {
	var text sentences
	if p.Trials > 0 {
		text.addf("It has had %s so far.", hint.Count(p.Trials, "trial", "trials"))
	} else if !p.ComplaintAt.IsZero() {
		text.addf("A block for complaints has no trial on its first day.")
	}
	if p.Last.Points > 0 {
		text.addf("The latest trial has used %.0f points of a budget of %d.", p.Last.Points, trials.Budget)
	}

	switch {
	case p.RetryBy.IsZero(), noTrialReason(p) != "":
	case now.Before(p.RetryBy):
		text.addf("Its next attempt counts as a retry until %s.", control.LocalTime(p.RetryBy))
	default:
		text.addf("It must retry 3 to 90 minutes after its next attempt, or return after 20 hours.")
		if p.NameReplacesRetry {
			text.addf("With verified reverse DNS, it needs no retry.")
		}
	}

	end := control.LocalTime(p.LastDaily.End)
	if p.LastDaily.Outcome == trials.Failed {
		text.addf("Its last daily trial failed at %s for %s.", end, p.LastDaily.Offence.Info().Label.Plural)
	}
	switch {
	case p.LastDaily.Outcome == trials.Running:
		text.addf("Its daily trial is running until %s, and is renewed while the client stays within its limits. "+
			"That trial has used %.0f points of a budget of %d.", end, p.LastDaily.Points, trials.Budget)
	case p.NextDaily.IsZero(), p.IsFirewalled:
	case !p.NextDaily.Before(p.Until):
		text.addf("The block ends before the next daily trial.")
	case p.NextDaily.After(now):
		text.addf("The daily trial for its queued mail is due at %s.", control.LocalTime(p.NextDaily))
	default:
		text.addf("The daily trial for its queued mail is due now.")
	}
	return strings.Join(text, " ")
}

// noTrialReason tells why the client gets no further ordinary trial. It returns "" if the client gets one.
func noTrialReason(p *engine.Probation) string {
	switch {
	case p.Ordinary == trials.Denied:
		history := "delivered mail or logged in"
		if p.NeedsLogin {
			history = "logged in"
		}
		return "No trial can end this block. " + describeKnownOnly(p) + ", trials are only for clients that have " +
			history + " before."
	case p.Ordinary == trials.Firewalled, !p.Next.Before(p.Until):
		return "No further trial can end the block before it expires."
	}
	return ""
}

// describeKnownOnly returns the first words of a sentence about why only a known client would get trials.
func describeKnownOnly(p *engine.Probation) string {
	if p.KnownOnlyCause == block.NoCause {
		return "With `block.probation: known`"
	}
	return "In a block for a " + control.DescribeCause(p.KnownOnlyCause)
}
