package engine

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/mtareject"
)

// This file tells why a client is not blocked, for `why` and for `replay`. Each text can follow
// "is not blocked: " and has no final period. It is empty if its reason does not apply.

// A Reason tells why a client is not blocked. The zero Reason does not apply.
type Reason struct {
	Text  string // the reason with its figures and explanations
	Brief string // one clause with the deciding fact; empty if that is a rejection by the mail server
}

// briefReason returns a Reason that needs no shorter form.
func briefReason(text string) Reason { return Reason{Text: text, Brief: text} }

// reasonWith returns a Reason whose full text continues a clause.
func reasonWith(clause, rest string) Reason { return Reason{Text: clause + rest, Brief: clause} }

// WhyNotBlocked returns the text of the reason that ReasonNotBlocked finds.
func (e *Engine) WhyNotBlocked(p netip.Prefix, rejections *mtareject.Tracker, now time.Time) string {
	return e.ReasonNotBlocked(p, rejections, now).Text
}

// ReasonNotBlocked returns the deciding reason why an address or network is not blocked. It returns the zero Reason if
// p is blocked, or if this node has no evidence against it. rejections may be nil.
func (e *Engine) ReasonNotBlocked(p netip.Prefix, rejections *mtareject.Tracker, now time.Time) Reason {
	decision := e.opts.Table.Decide(p, now)
	if decision.Drop {
		return Reason{}
	}

	a := p.Addr()
	ofEntries := cmp.Or(e.reasonOfDecision(p, &decision, now), briefReason(e.reasonOfIgnoredBlock(p, now)))
	if isNetwork := p.Bits() < e.sourceOf(a).Bits(); isNetwork {
		ofExpiry := briefReason(e.reasonOfExpiry(p, time.Time{}, now))
		return cmp.Or(ofEntries, ofExpiry, briefReason("no block covers the whole network"))
	}

	standing := e.opts.History.Standing(a, now)
	ofOffences, lastOffence := e.reasonOfOffences(a, &standing, rejections, now)
	ofClient := cmp.Or(
		e.reasonOfExemption(a, &standing, now),
		briefReason(e.reasonOfWait(a)),
		briefReason(e.reasonOfExpiry(p, lastOffence, now)),
		ofOffences,
	)

	// An unblock does not explain why offences after its grace period have caused no block.
	if decision.Clear != nil && lastOffence.After(decision.Clear.Until) {
		return joinReasons(ofClient, ofEntries)
	}
	return cmp.Or(ofEntries, ofClient)
}

// reasonOfOffences covers a client's score, allowance and DNSBL rejections, and returns the time of its last offence.
// The reason for that offence comes first.
func (e *Engine) reasonOfOffences(
	a netip.Addr, s *history.Standing, rejections *mtareject.Tracker, now time.Time,
) (reason Reason, last time.Time) {
	ofScore := cmp.Or(e.reasonOfAllowance(a, s, now), e.reasonOfScore(s, now))
	text, lastRejection := rejections.WhyNotBlocked(a, s.IsKnown())
	ofRejections := Reason{Text: text}
	if s.Evidence.Last.After(lastRejection) {
		return joinReasons(ofScore, ofRejections), s.Evidence.Last
	}
	return joinReasons(ofRejections, ofScore), lastRejection
}

func joinReasons(first, second Reason) Reason {
	if first.Text == "" || second.Text == "" {
		return cmp.Or(first, second)
	}
	return Reason{Text: first.Text + ". Also, " + second.Text, Brief: first.Brief}
}

// reasonOfDecision describes the allowlist entry, exemption or unblock that decides on p in the block table.
func (e *Engine) reasonOfDecision(p netip.Prefix, d *block.Decision, now time.Time) Reason {
	switch d.Rule {
	case block.RuleNever, block.RuleConfig:
		return briefReason(fmt.Sprintf("%s (%s)", d.Never.Rule, d.Never.Prefix))
	case block.RuleSender:
		if config.IsDNSAllow(d.Never.Rule) {
			return briefReason(fmt.Sprintf("it is allowlisted by %s (%s)", d.Never.Rule, d.Never.Prefix))
		}
		return briefReason(fmt.Sprintf("it is exempt because of %s (%s)", d.Never.Rule, d.Never.Prefix))
	case block.RuleManualAllow:
		subject := "it"
		if d.By.Prefix != p {
			subject = control.ShortPrefix(d.By.Prefix)
		}
		since := control.LocalTime(d.By.Since)
		return briefReason(subject + " has been allowlisted" + e.onNode(d.By) + " since " + since)
	case block.RuleCleared:
		text := e.describeUnblock(d.Clear, now)
		if d.By.Cause == block.Feed {
			override := fmt.Sprintf("; the feed %q lists it, but the unblock overrides that feed", d.By.Reason)
			return reasonWith(text, override)
		}
		return briefReason(text)
	}

	// A grace period also applies if there is no block that the unblock cancels.
	if held, ok := errors.AsType[*block.HeldError](e.opts.Table.CheckExemption(p, now)); ok {
		return briefReason(e.describeUnblock(&held.Clear, now))
	}
	return Reason{}
}

func (e *Engine) describeUnblock(unblock *block.Entry, now time.Time) string {
	if unblock.IsLift() {
		return "its block was lifted" + e.onNode(unblock) + " " + control.DescribeLift(unblock, now)
	}

	text := "it was unblocked" + e.onNode(unblock) + " at " + control.LocalTime(unblock.Since)
	// Even an unblock without a grace period may end up to a second from now, because its end is rounded up.
	if unblock.Until.Sub(now) > time.Second {
		text += " and is exempt from automatic blocks until " + control.LocalTime(unblock.Until)
	}
	return text
}

// onNode names the node of an entry, unless it is this one.
func (e *Engine) onNode(entry *block.Entry) string {
	if entry.Origin == e.opts.Node {
		return ""
	}
	return fmt.Sprintf(" on node %.64s", entry.Origin)
}

// ignoredBlocks has a predicate for each value of block.Listed.Ignored.
var ignoredBlocks = map[string]string{
	"unused_dnsbl": "is for a DNSBL that this node does not use, or that causes no blocks here",
	"known_client": "is for a DNSBL, and the client has delivered mail or logged in here",
	"network":      "covers a network, and such blocks are not shared",
	"suspended":    "is ignored while that node is suspended",
	"voided":       "was withdrawn with all blocks of that node",
	"future":       "is dated in the future",
	"over_budget":  "exceeds the limit for the blocks of one peer",
}

// reasonOfIgnoredBlock describes a block of p that this node stores but does not enforce.
func (e *Engine) reasonOfIgnoredBlock(p netip.Prefix, now time.Time) string {
	for _, b := range e.opts.Table.CoveringBlocks(p, now) {
		rows, _ := e.opts.Table.List(block.Query{Within: singleAddress(p.Addr()), Origin: b.Origin, All: true}, now)
		for _, row := range rows {
			if row.Stamp == b.Stamp && row.Ignored != "" {
				return fmt.Sprintf("its block by node %.64s %s", b.Origin, ignoredBlocks[row.Ignored])
			}
		}
	}
	return ""
}

// reasonOfExemption describes the exemptions of checkGates that the block table does not hold.
func (e *Engine) reasonOfExemption(a netip.Addr, s *history.Standing, now time.Time) Reason {
	if rule, ok := e.opts.Allowlist.Covers(a); ok {
		return briefReason("it is allowlisted by " + rule)
	}

	facts, decision := e.AllowanceDecision(a, now)
	isWithinAllowance := decision.Outcome == allowance.Within
	var ofScore Reason // a client below the threshold does not need its exemption, so the score comes first
	if s.ExemptReason != "" && isWithinAllowance && !s.HasReachedThreshold {
		ofScore = e.reasonOfScore(s, now)
	}

	switch {
	case s.ExemptReason == "":
	case !s.SubmissionOnly && facts.HasMostlyMisses() && isWithinAllowance: // the allowance can end the exemption
		const text = "it is within its allowance, and otherwise exempt from automatic blocks"
		return joinReasons(ofScore, reasonWith(text, ": "+s.ExemptReason))
	case !s.SubmissionOnly:
		return joinReasons(ofScore, reasonWith("it is exempt from automatic blocks", ": "+s.ExemptReason))
	case s.Scope == block.ScopeAll:
		return reasonWith("it is exempt from automatic blocks of the submission ports", ": "+s.ExemptReason)
	}

	listings := e.cachedListings(a)
	if _, isLetThrough := e.GatewayWarning(a, now); listings.TotalPoints < 0 && (s.HasReachedThreshold || isLetThrough) {
		return reasonWith("it is listed on a DNSWL", ": "+listings.Describe())
	}
	return Reason{}
}

func (e *Engine) reasonOfWait(a netip.Addr) string {
	e.mu.Lock()
	defer e.mu.Unlock()

	for _, p := range [...]netip.Prefix{singleAddress(a), e.sourceOf(a)} {
		if _, isWaiting := e.deferred.byPrefix[p]; isWaiting {
			return "its block waits for a reverse DNS lookup or for the peers, which may exempt it"
		}
	}
	return ""
}

// reasonOfExpiry describes a block that has expired since the last offence.
func (e *Engine) reasonOfExpiry(p netip.Prefix, lastOffence, now time.Time) string {
	expiry := e.opts.Table.LastExpiry(p, now)
	if !expiry.After(lastOffence) {
		return ""
	}
	return "its block expired at " + control.LocalTime(expiry)
}

// reasonOfAllowance applies if a client's ledger has more against it than its score shows.
func (e *Engine) reasonOfAllowance(a netip.Addr, s *history.Standing, now time.Time) Reason {
	facts, decision := e.AllowanceDecision(a, now)
	isBeyond := decision.IsBeyond() && facts.Spent() > facts.Size() // it may have grown back since the last miss
	switch {
	case decision.Outcome == allowance.WithinMedium:
		const text = "it is within an allowance of 1000 unknown recipients"
		return reasonWith(text, ". "+allowance.Explain(facts, decision))
	case decision.Outcome == allowance.AwaitsName && facts.LastMiss.IsUndecided:
		return Reason{
			Text:  "it has exceeded its allowance of unknown recipients. " + allowance.Explain(facts, decision),
			Brief: "it has exceeded its allowance of unknown recipients, but the decision is pending",
		}
	case isBeyond && hasOnlyOldOffences(s, now):
		return briefReason(describeOldOffence(s) + ", although it has exceeded its allowance")
	case isBeyond:
		return briefReason("it has exceeded its allowance, " +
			"but only a new unknown recipient on this node can cause a block")
	case math.Round(facts.Spent()) > 0 && s.Evidence.Last.IsZero():
		return briefReason("it has no points on this node, and too few unknown recipients for a block")
	case facts.HasMostlyMisses() && min(facts.Guesses, decision.Size) > allowance.Small && !s.Evidence.Last.IsZero():
		// With the smallest allowance, it would be blocked by now.
		const text = "it has not used up its allowance of unknown recipients"
		return joinReasons(e.reasonOfScore(s, now), briefReason(text))
	}
	return Reason{}
}

func (e *Engine) reasonOfScore(s *history.Standing, now time.Time) Reason {
	evidence := &s.Evidence
	hasPoints := math.Round(evidence.Score) > 0
	if !hasPoints && evidence.Last.IsZero() {
		return Reason{}
	}

	hasDecayed := !hasPoints && now.Sub(evidence.Last) > e.opts.Scoring.Block.HalfLife

	var text, reductions string
	switch {
	case s.HasReachedThreshold && s.PriorBlocks > 0: // the block table no longer knows when
		text = "its block has ended, and only a new offence can cause another"
	case s.HasReachedThreshold && hasOnlyOldOffences(s, now), hasDecayed:
		text = describeOldOffence(s)
	case s.HasReachedThreshold: // as after the end of an exemption
		text = "it could not be blocked at its last offence, and only a new one can cause a block"
	default:
		text = fmt.Sprintf("its score of %.0f is below the threshold of %.0f",
			min(evidence.Score, evidence.Threshold-1), evidence.Threshold)
		reductions = evidence.DescribeReductions()
	}
	return reasonWith(text, control.Parenthesize(evidence.Describe())+reductions)
}

func hasOnlyOldOffences(s *history.Standing, now time.Time) bool {
	return !s.Evidence.Last.IsZero() && now.Sub(s.Evidence.Last) > ongoingAttackWindow
}

func describeOldOffence(s *history.Standing) string {
	return "its last offence was logged at " + control.LocalTime(s.Evidence.Last) + ", too long ago to cause a block"
}
