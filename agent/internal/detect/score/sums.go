package score

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file explains balances to people.

// Sums explains all balances, the highest first.
type Sums []Sum

// A Sum explains one balance: Points is the sum of Before, the points of all Rules, and Faded.
type Sum struct {
	Charge string  `json:"charge"`
	Points float64 `json:"points"`
	Before float64 `json:"before,omitempty"` // when the source began to offend
	Rules  []Item  `json:"rules,omitempty"`
	Faded  float64 `json:"faded,omitempty"` // since then
}

// An Item is what one rule added to a balance.
type Item struct {
	Rule   string  `json:"rule"`
	Times  uint32  `json:"times"`
	Points float64 `json:"points"`
}

// Words returns the sum as people read it: "guesses recipients, 100 points: unknown-recipient 12x +120, faded -20".
func (s Sum) Words() string {
	b := fmt.Appendf(nil, "%s, %.0f points", s.Charge, s.Points)
	sep := ": "
	say := func(format string, a ...any) {
		b = fmt.Appendf(append(b, sep...), format, a...)
		sep = ", "
	}
	if s.Before != 0 {
		say("before %+.0f", s.Before)
	}
	for _, i := range s.Rules {
		say("%s %dx", i.Rule, i.Times)
		if p := math.Round(i.Points); p != 0 {
			b = fmt.Appendf(b, " %+.0f", p)
		}
	}
	if math.Round(s.Faded) != 0 {
		left := s.Points - s.Before // so that the rounded numbers add up
		for _, i := range s.Rules {
			left -= math.Round(i.Points)
		}
		say("faded %+.0f", left)
	}
	return string(b)
}

// sheet is what Sums are made from. A verdict has it along, so that they are only made when somebody asks for them.
type sheet struct {
	rows          *[numRules]row // nil: the sheet is empty
	balance       [numCharges]float32
	listed, peers float32 // points
	complaints    float32 // points
	complainers   uint32
	set           float32 // credit that complaints about an unknown source set aside
	ledger        ledger
}

// complained adds the complaints of users. If they are enough alone, nothing else counts.
func (e *Evidence) complained(c *complained, points float64, alone bool) {
	e.Counts[maillog.Complaint] = c.reporters
	last := when(c.at)
	if e.First.IsZero() {
		e.First = last
	}
	if last.After(e.Last) {
		e.Last = last
	}
	x := &e.sheet
	x.complaints, x.complainers = float32(points), c.reporters
	if alone {
		x.set, x.peers = -x.balance[Spams]-x.listed, 0
	}
}

// of is the balance of a charge with the points of DNS lists and complaints, but without those of other nodes.
func (x *sheet) of(c Charge) float32 {
	if c == Spams {
		return x.balance[c] + x.listed + x.complaints + x.set
	}
	return x.balance[c]
}

// worst is the charge with the highest balance, up to last.
func (x *sheet) worst(last Charge) (best Charge) {
	for c := range last + 1 {
		if x.of(c) > x.of(best) {
			best = c
		}
	}
	return best
}

// fromPeers is what other nodes add to a charge. They add it to the highest one but that for passwords.
func (x *sheet) fromPeers(c Charge) float32 {
	if c == x.worst(NoServer) && x.of(c) > 0 {
		return x.peers
	}
	return 0
}

// Charges explains the balances behind a verdict. It returns nil for a verdict that was stored while it waited.
func (e *Evidence) Charges() (all Sums) {
	if e.sheet.rows == nil {
		return nil
	}
	for c := range numCharges {
		if sum := e.sheet.sum(c); sum.Points != 0 || len(sum.Rules) > 0 {
			all = append(all, sum)
		}
	}
	slices.SortStableFunc(all, func(a, b Sum) int { return cmp.Compare(b.Points, a.Points) })
	return all
}

func (x *sheet) sum(c Charge) Sum {
	points, left := float64(x.of(c)+x.fromPeers(c)), float64(x.balance[c])-float64(x.ledger.start[c])
	sum := Sum{Charge: c.String(), Before: math.Round(float64(x.ledger.start[c]))}
	item := func(rule Rule, times uint32, points float64) {
		sum.Rules = append(sum.Rules, Item{rule.String(), times, math.Round(10*points) / 10})
	}
	for i, n := range x.ledger.times {
		if p := float64(x.rows[i].points[c]); n > 0 && (p != 0 || c == Guesses && (Rule(i) == known || Rule(i) == again)) {
			item(Rule(i), uint32(n), p*float64(n))
			left -= p * float64(n)
		}
	}
	if c == Spams && x.listed > 0 {
		item(listed, 1, float64(x.listed))
	}
	if c == Spams && x.complaints > 0 {
		item(complaint, x.complainers, float64(x.complaints))
		left += float64(x.set)
	}
	if points := x.fromPeers(c); points != 0 {
		item(elsewhere, 1, float64(points))
	}
	sum.Points, sum.Faded = math.Round(points), math.Round(left)
	return sum
}

// Reason names the rules that gave the highest balance most of its points, see [Grounds.Reason].
func (e *Evidence) Reason() string {
	g := e.Grounds()
	return g.Reason()
}
