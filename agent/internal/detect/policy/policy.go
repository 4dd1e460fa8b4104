// Package policy turns the scorer's verdicts into blocks. Each verdict passes through the following exemption checks,
// called gates, in order. If a gate exempts the source, the `why` and `replay` commands and the log give the gate's
// name as the reason:
//
//	lists      a DNSWL lists the source
//	neighbours the block would cover this host's own network, so only the attacker's address is blocked
//	others     the block would stop a lot of other mail, or other users who log in from the same address
//	names      the source is a large provider or matches a DNS-based allowlist entry
//	never      the address is never blocked: own addresses, gateways, resolvers, mynetworks, allowlist entries
//	unblocked  an operator recently unblocked the source
//
// To add a gate, define its name and its function here and add a parameter to [Gates]. The compiler then points out
// every caller that builds a policy (the live agent and replay), so that each supplies its own check.
package policy

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
)

// These constants identify the exemption checks (gates) in the JSON output of `replay`, so their values must not change.
// Users see GateLabel instead.
const (
	GateLists      = "lists"
	GateNeighbours = "neighbours"
	GateOthers     = "others"
	// GateReverseDNS names the check that delays a block until the source's PTR lookup completes. It exempts no source.
	GateReverseDNS = "asked"
	GateNames      = "names"
	GateNever      = "never"
	GateUnblocked  = "unblocked"
)

var gateLabels = map[string]string{
	GateLists:     "DNSWL",
	GateOthers:    "shared IP address or MX host",
	GateNames:     "DNS-based allowlist entry",
	GateNever:     "allowlist or built-in exemption",
	GateUnblocked: "grace period",
}

// GateLabel returns the display name of a gate.
func GateLabel(gate string) string {
	if label, ok := gateLabels[gate]; ok {
		return label
	}
	return gate
}

// A Case holds the scorer's decision to block a source while that decision is being checked for exemptions.
type Case struct {
	Verdict *score.Verdict
	Source  netip.Addr // the address whose offence triggered the verdict
	Now     time.Time
}

// A Result is the decision of one exemption check (gate).
type Result struct {
	ExemptReason string // why the source must not be blocked; empty to continue with the next check
	Wait         bool   // the decision is pending; the caller must call Resume later
}

// A Check runs before a source is blocked. It can exempt the source or narrow the prefix to be blocked.
type Check func(*Case) Result

// A Gate is a named check that can exempt a source from a block.
type Gate struct {
	Name  string
	Check Check
}

// Gates returns the exemption checks in evaluation order. It omits nil checks; the replay command passes nil for the
// checks that it cannot perform.
func Gates(lists, neighbours, others, reverseDNS, names Check) []Gate {
	all := []Gate{{GateLists, lists}, {GateNeighbours, neighbours}, {GateOthers, others}, {GateReverseDNS, reverseDNS}, {GateNames, names}}
	return slices.DeleteFunc(all, func(g Gate) bool { return g.Check == nil })
}

// A Policy passes the scorer's verdicts through the exemption checks (gates) and adds the resulting blocks to the block
// table.
type Policy struct {
	Table     *block.Table
	Scorer    *score.Scorer
	Gates     []Gate // exemption checks, run in order before the block table applies its own rules
	CountHits func(*score.Counts) uint32
	// IsKnownSender, if not nil, reports whether an address belongs to a known sender. It also covers known senders
	// that the scorer has no record of.
	IsKnownSender func(netip.Addr, time.Time) bool
}

// An Outcome describes whether Policy.Evaluate blocked the source, exempted it or postponed the decision.
type Outcome struct {
	Gate         string       // name of the check that exempted the source, or empty if none did
	ExemptReason string       // why the source was exempted
	Wait         bool         // a check has postponed the decision; the caller must call Resume later
	Result       block.Result // the block table's result, if the source was blocked
	Err          error        // set if the block table rejected the block for a reason other than an exemption
}

// Evaluate runs all exemption checks on c, and blocks the source if none exempts it.
func (p *Policy) Evaluate(c *Case) Outcome {
	p.narrowToAddress(c)
	return p.runGates(c, p.Gates)
}

// maxSingleAddressBlocks is the number of addresses in a shared IPv6 network that are blocked individually. The next
// offending address causes a block of the whole network.
const maxSingleAddressBlocks = 3

// narrowToAddress narrows a pending block of an IPv6 network to the offending address if other hosts may share the
// network. The network counts as shared if it contains a known sender, or if the only evidence is a DNSBL listing of
// that one address.
func (p *Policy) narrowToAddress(c *Case) {
	v := c.Verdict
	if v.Prefix != v.Source || v.Prefix.IsSingleIP() || !v.Prefix.Contains(c.Source) {
		return
	}
	if v.List == 0 && !p.Scorer.HasHistory(c.Source) && (p.IsKnownSender == nil || !p.IsKnownSender(c.Source, c.Now)) {
		return
	}
	single := netip.PrefixFrom(c.Source, c.Source.BitLen())
	if _, n := p.Table.Inside(v.Prefix, 1, c.Now); n < maxSingleAddressBlocks || p.Table.Blocks(single, block.ScopeMX, c.Now) {
		v.Prefix, v.Source = single, single
	}
}

// Resume continues a postponed evaluation of c. It runs the exemption checks that follow the one named by gate.
func (p *Policy) Resume(c *Case, gate string) Outcome {
	i := slices.IndexFunc(p.Gates, func(g Gate) bool { return g.Name == gate })
	return p.runGates(c, p.Gates[i+1:])
}

func (p *Policy) runGates(c *Case, gates []Gate) Outcome {
	for _, g := range gates {
		if a := g.Check(c); a.Wait {
			return Outcome{Wait: true}
		} else if a.ExemptReason != "" {
			return Outcome{Gate: g.Name, ExemptReason: a.ExemptReason}
		}
	}
	return p.applyBlock(c)
}

// applyBlock adds the block to the block table, unless one of the table's rules rejects it.
func (p *Policy) applyBlock(c *Case) Outcome {
	v := c.Verdict
	if v.Prefix == v.Source && !v.Prefix.IsSingleIP() && v.Prefix.Contains(c.Source) {
		// The offences of an exempt IPv6 address must not cause a block of its neighbors.
		single := netip.PrefixFrom(c.Source, c.Source.BitLen())
		if never := p.Table.Decide(single, c.Now).Never; never != nil && never.Ports == 0 && never.Prefix.Bits() > v.Prefix.Bits() {
			v.Prefix = single
		}
	}
	e := block.Entry{Prefix: v.Prefix, Kind: block.Block, Cause: v.Cause, Scope: v.Scope, Since: v.Since, Until: v.Until, List: v.List}
	summary := v.Evidence.Summary()
	e.Grounds = summary.Encode()
	if p.CountHits != nil {
		e.Hits = p.CountHits(&v.Evidence.Counts)
	}
	res, err := p.Table.Apply(e, c.Now)
	var never *block.NeverError
	var held *block.HeldError
	switch {
	case errors.As(err, &never) && never.By.Sender:
		return Outcome{Gate: GateNames, ExemptReason: never.By.Rule}
	case errors.As(err, &never):
		return Outcome{Gate: GateNever, ExemptReason: never.By.Rule}
	case errors.As(err, &held):
		p.Scorer.Reset(v.Prefix) // old evidence must not cause a block when the grace period after the unblock ends
		return Outcome{Gate: GateUnblocked, ExemptReason: err.Error()}
	case err != nil:
		return Outcome{Err: err}
	}
	if res.Entry.Cause != block.Manual {
		p.Scorer.RecordBlock(v)
	}
	return Outcome{Result: res}
}

// ExemptSharedSources returns a check that exempts a source if a block would affect other senders or users. See
// score.Scorer.CheckCollateral.
func ExemptSharedSources(s *score.Scorer) Check {
	return func(c *Case) Result {
		return Result{ExemptReason: s.CheckCollateral(c.Verdict.Prefix, c.Verdict.Scope, c.Now)}
	}
}

// ExemptDNSAllowlisted returns a check that exempts sources on the DNS-based allowlist. The covers callback returns the
// allowlist entry that matches an address. Only the offending address has to match, even if a whole network is to be
// blocked.
func ExemptDNSAllowlisted(covers func(netip.Addr) (rule string, ok bool)) Check {
	return func(c *Case) Result {
		rule, _ := covers(c.Source)
		return Result{ExemptReason: rule}
	}
}

// ProtectOwnNetwork returns a check that keeps this host's own network reachable, including its backup and monitoring
// hosts. A block that would cover this host is narrowed to the prefix that the source callback returns for the
// offending address. If that prefix also covers this host, only the address is blocked.
func ProtectOwnNetwork(own func(netip.Prefix) bool, source func(netip.Addr) netip.Prefix) Check {
	return func(c *Case) Result {
		if v := c.Verdict; own(v.Prefix) {
			if v.Prefix = source(c.Source); own(v.Prefix) {
				v.Prefix = netip.PrefixFrom(c.Source, c.Source.BitLen())
			}
			v.Source = v.Prefix
		}
		return Result{}
	}
}
