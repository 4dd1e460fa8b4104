// Package policy turns verdicts of the score into blocks. Each verdict passes these gates, in this order. A gate can spare the
// source; `why`, `replay` and the log then give the name of the gate as the reason:
//
//	lists      a DNS list recommends the source
//	neighbours the block would cover our own network: only the attacker's address is blocked
//	others     the block would stop much other mail, or people who log in from the same address
//	names      the source is a big provider or is allowed by name
//	never      the address is never blocked: own addresses, gateways, resolvers, mynetworks, allows
//	unblocked  a person unblocked the source a short time ago
//
// To add a gate, give it a name and a function here, and a parameter of [Gates]. The compiler then shows who else judges (the live
// agent and replay), and each says what it asks there.
package policy

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
)

// The names of the gates.
const (
	Lists      = "lists"
	Neighbours = "neighbours"
	Others     = "others"
	Asked      = "asked" // spares nobody; a case may wait here for the reverse names of its source
	Names      = "names"
	Never      = "never"
	Unblocked  = "unblocked"
)

// A Case is a verdict on its way through the gates.
type Case struct {
	Verdict *score.Verdict
	Source  netip.Addr // the address whose offence led to the verdict
	Now     time.Time
}

// An Answer is what a gate decides.
type Answer struct {
	Spared string // why the source is not blocked; empty: the next gate is asked
	Wait   bool   // the answer is not known yet; whoever finds it out calls Resume
}

// An Ask can spare the source of a verdict, or narrow the prefix to be blocked.
type Ask func(*Case) Answer

// A Gate is an Ask with its name.
type Gate struct {
	Name string
	Ask  Ask
}

// Gates puts the gates into their order. Replay passes nil for those that it cannot ask.
func Gates(lists, neighbours, others, asked, names Ask) []Gate {
	all := []Gate{{Lists, lists}, {Neighbours, neighbours}, {Others, others}, {Asked, asked}, {Names, names}}
	return slices.DeleteFunc(all, func(g Gate) bool { return g.Ask == nil })
}

// A Policy passes verdicts through the gates and enters the blocks in the table.
type Policy struct {
	Table *block.Table
	Score *score.Scorer
	Gates []Gate // in this order; the rules of the table come after them
	Hits  func(*score.Counts) uint32
	// Known, if not nil, reports whether the source of an address has a known sender that Score may not know of.
	Known func(netip.Addr, time.Time) bool
}

// An Outcome is the result of a case.
type Outcome struct {
	Gate   string       // the gate that spared the source; empty: the source is blocked, waits, or could not be blocked
	Spared string       // why
	Wait   bool         // the case waits at a gate
	Result block.Result // of the block
	Err    error        // the table refused the block, and no gate is the reason
}

// Enter passes a case through all gates, and blocks the source if none spares it.
func (j *Policy) Enter(c *Case) Outcome {
	j.narrow(c)
	return j.pass(c, j.Gates)
}

// maxSingleBlocks is how many addresses of a shared IPv6 source are blocked singly. The next one blocks the source.
const maxSingleBlocks = 3

// narrow limits a verdict on an IPv6 source to the offending address, if other hosts may share the source. That is
// assumed if it has a known sender, or if the only evidence is a DNSBL listing of that one address.
func (j *Policy) narrow(c *Case) {
	v := c.Verdict
	if v.Prefix != v.Source || v.Prefix.IsSingleIP() || !v.Prefix.Contains(c.Source) {
		return
	}
	if v.List == 0 && !j.Score.HasHistory(c.Source) && (j.Known == nil || !j.Known(c.Source, c.Now)) {
		return
	}
	single := netip.PrefixFrom(c.Source, c.Source.BitLen())
	if _, n := j.Table.Inside(v.Prefix, 1, c.Now); n < maxSingleBlocks || j.Table.Blocks(single, block.ScopeMX, c.Now) {
		v.Prefix, v.Source = single, single
	}
}

// Resume continues with a case that waited at a gate.
func (j *Policy) Resume(c *Case, gate string) Outcome {
	i := slices.IndexFunc(j.Gates, func(g Gate) bool { return g.Name == gate })
	return j.pass(c, j.Gates[i+1:])
}

func (j *Policy) pass(c *Case, gates []Gate) Outcome {
	for _, g := range gates {
		if a := g.Ask(c); a.Wait {
			return Outcome{Wait: true}
		} else if a.Spared != "" {
			return Outcome{Gate: g.Name, Spared: a.Spared}
		}
	}
	return j.enter(c)
}

// enter puts the block into the table, unless one of the table's rules refuses it.
func (j *Policy) enter(c *Case) Outcome {
	v := c.Verdict
	e := block.Entry{Prefix: v.Prefix, Kind: block.Block, Cause: v.Cause, Scope: v.Scope, Since: v.Since, Until: v.Until, List: v.List}
	grounds := v.Evidence.Grounds()
	e.Grounds = grounds.Short()
	if j.Hits != nil {
		e.Hits = j.Hits(&v.Evidence.Counts)
	}
	res, err := j.Table.Apply(e, c.Now)
	var never *block.NeverError
	var held *block.HeldError
	switch {
	case errors.As(err, &never) && never.By.Sender:
		return Outcome{Gate: Names, Spared: never.By.Rule}
	case errors.As(err, &never):
		return Outcome{Gate: Never, Spared: never.By.Rule}
	case errors.As(err, &held):
		j.Score.Reset(v.Prefix) // old evidence must not block it once the hold is over
		return Outcome{Gate: Unblocked, Spared: err.Error()}
	case err != nil:
		return Outcome{Err: err}
	}
	if res.Entry.Cause != block.Manual {
		j.Score.Entered(v)
	}
	return Outcome{Result: res}
}

// SpareOthers spares a source if the block would hurt others (see score.Scorer.Hurts).
func SpareOthers(s *score.Scorer) Ask {
	return func(c *Case) Answer { return Answer{Spared: s.Hurts(c.Verdict.Prefix, c.Verdict.Scope, c.Now)} }
}

// SpareNames spares sources that are allowed by name. covers returns the rule that allows an address. If the verdict is about a
// wider prefix, covers may allow only the address in it.
func SpareNames(covers func(netip.Addr) (rule string, ok bool)) Ask {
	return func(c *Case) Answer {
		rule, _ := covers(c.Source)
		return Answer{Spared: rule}
	}
}

// SpareNeighbours keeps our own network open, with its backup and monitoring hosts. A block that would cover it is narrowed to
// the source, or to a single address if the source still covers it.
func SpareNeighbours(own func(netip.Prefix) bool, source func(netip.Addr) netip.Prefix) Ask {
	return func(c *Case) Answer {
		if v := c.Verdict; own(v.Prefix) {
			if v.Prefix = source(c.Source); own(v.Prefix) {
				v.Prefix = netip.PrefixFrom(c.Source, c.Source.BitLen())
			}
			v.Source = v.Prefix
		}
		return Answer{}
	}
}
