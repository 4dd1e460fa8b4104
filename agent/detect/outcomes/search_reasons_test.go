package outcomes

import (
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// Throughout each search, every node is asked why the client is not blocked. No answer may contradict the block table,
// the score, the allowance or the engine's own decisions.

// watchReasons checks the answer of a node whenever it blocks or lifts, and after a sample of its other steps.
func (n *node) watchReasons(seed uint64) {
	const stepsPerCheck = 101
	steps := 0
	next := n.afterStep
	n.afterStep = func(in engine.Input) {
		steps++
		isBlock := func(d engine.Decision) bool { return d.Gate == nil }
		if steps%stepsPerCheck == 0 || len(n.effects.Lifts) > 0 || slices.ContainsFunc(n.effects.Decisions, isBlock) {
			client := netip.PrefixFrom(n.client, n.client.BitLen())
			reason := n.engine.WhyNotBlocked(client, nil, n.now)
			if !n.isTrueReason(client, reason) {
				standing := n.history.Standing(n.client, n.now)
				panic(fmt.Sprintf("seed %d: at %v, %s gives the reason %q; want one that agrees with %+v and score %.0f",
					seed, n.now, n.options.Node, reason, n.table.Decide(client, n.now), standing.Evidence.Score))
			}
		}

		if next != nil {
			next(in)
		}
	}
}

func (n *node) isTrueReason(client netip.Prefix, reason string) bool {
	decision := n.table.Decide(client, n.now)
	if decision.Drop {
		return reason == ""
	}

	standing := n.history.Standing(n.client, n.now)
	evidence := &standing.Evidence
	ledger, _ := n.engine.AllowanceOf(n.client, n.now)
	isBeyondAllowance := ledger.HasMostlyMisses() && ledger.Spent() > ledger.Size()
	isExempt := decision.Never != nil || standing.ExemptReason != ""
	wasJustExempted := slices.ContainsFunc(n.effects.Decisions, func(d engine.Decision) bool {
		return d.Gate != nil && d.Client == n.client
	})

	says := func(text string) bool { return strings.Contains(reason, text) }
	switch {
	case says("below the threshold") && evidence.Score >= evidence.Threshold,
		says("has not used up its allowance") && isBeyondAllowance:
		return false
	case says("was lifted"):
		return decision.Clear != nil && decision.Clear.IsLift()
	case says("within its allowance"):
		return isExempt && !isBeyondAllowance
	case says("it is exempt"):
		return isExempt
	case says("its block by node"):
		return len(n.table.CoveringBlocks(client, n.now)) > 0
	case wasJustExempted || decision.Rule != block.RuleNone:
		return false
	case says("expired at"):
		return slices.ContainsFunc(n.table.CoveringEntries(client), func(e block.Entry) bool {
			return e.Kind == block.Block && says(control.LocalTime(e.Until)) && e.Until.After(evidence.Last)
		})
	case says("within an allowance of 1000"):
		return ledger.Size() == 50 && !ledger.IsUsedUp()
	case says("exceeded its allowance"):
		return isBeyondAllowance
	case isBeyondAllowance:
		return false
	case says("too few unknown"):
		return ledger.Spent() > 0 && evidence.Last.IsZero()
	case says("too long ago"):
		return says(control.LocalTime(evidence.Last)) && n.now.Sub(evidence.Last) > 10*time.Minute
	case says("has ended"):
		return n.blockCount > 0
	case says("could not be blocked"):
		return evidence.Score > 0.9*evidence.Threshold
	case says("below the threshold"):
		return says(evidence.Describe())
	}
	return reason == "" && evidence.Last.IsZero() && math.Round(evidence.Score) == 0 && math.Round(ledger.Spent()) == 0
}
