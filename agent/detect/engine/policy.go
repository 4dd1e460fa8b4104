package engine

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// This file turns a verdict, which is a proposed block, into a block or an exemption; see Engine.decide. A verdict has
// two prefixes. Source is the unit that is scored: an IPv4 address or an IPv6 network. Prefix is what would be blocked,
// which is the source or a wider network with many offenders. The client is the one address that has offended.

// A Gate is a check that can exempt a client from a block.
type Gate struct {
	Name  string // appears in the JSON output of replay, so it must not change
	Label string // for text output
}

// These are the gates; see Engine.checkGates.
var (
	GateLists     = &Gate{"lists", "DNSWL"}
	GateOthers    = &Gate{"others", "shared IP address or MX host"}
	GateNames     = &Gate{"names", "large provider or allowlisted domain"}
	GateNever     = &Gate{"never", "allowlist or built-in exemption"}
	GateUnblocked = &Gate{"unblocked", "grace period"}
	GateTable     = &Gate{"table", "table"} // the table has rejected the block with an error
)

// A Decision is the outcome of a verdict.
type Decision struct {
	Verdict score.Verdict
	Client  netip.Addr   // address whose offence led to the verdict
	Gate    *Gate        // check that exempted the client; nil if the client was blocked
	Reason  string       // why Gate exempted the client
	Result  block.Result // the new block, if Gate is nil
	// MayBeLegitimate reports that the blocked client is known, has had mail accepted in a trial, or exceeds its
	// allowance with accepted mail. The operator is then alerted, and no abuse report is sent.
	MayBeLegitimate bool
}

// newVerdict returns a verdict that does not come from a score.
func (e *Engine) newVerdict(source netip.Prefix, cause block.Cause, d time.Duration) score.Verdict {
	return score.Verdict{
		Prefix: source,
		Source: source,
		Cause:  cause,
		Scope:  cause.Scope(),
		Since:  e.at.Now,
		Until:  e.at.Now.Add(d),
	}
}

// decideScored decides on a verdict that the scores of peers can change.
func (e *Engine) decideScored(v *score.Verdict, client netip.Addr) {
	if !e.deferForPeers(v, client) {
		e.decide(v, client, mayWaitForPTR)
	}
}

// These are the values of the last argument of decide.
const (
	mayWaitForPTR = true
	neverWait     = false
)

// decide is the only path from a verdict to a block. If mayWait is true and the allowlist needs the client's name, it
// defers the verdict in place of a block, and is called again after the PTR lookup.
func (e *Engine) decide(v *score.Verdict, client netip.Addr, mayWait bool) {
	// Block no more addresses than necessary.
	if !v.Evidence.IsMailServer { // that verdict must cover the firewall that it ends
		e.narrowInSharedNetwork(v, client)
		e.narrowInOwnNetwork(v, client)
	}

	// An exempt client gets a verdict for each further offence, so it must not cost a PTR lookup each time.
	listings := e.cachedListings(client)
	v.Evidence.ListNumbers = listings.ListNumbers()
	v.Evidence.Lists = cmp.Or(v.Evidence.Lists, listings.Describe())
	gate, reason := e.checkGates(v, client, &listings)
	hasNoOtherExemption := gate == nil || reason == loginExemptionRule
	if hasNoOtherExemption && !v.IsListing() && e.endLoginExemptions(client) {
		gate, reason = e.checkGates(v, client, &listings)
	}
	if gate != nil {
		e.applyExemption(v, client, gate, reason)
		return
	}
	if mayWait && e.opts.Allowlist.NeedsReverseDNS() {
		e.deferForPTR(v, client)
		return
	}

	// Block no longer than necessary.
	e.limitWithoutTrials(v)
	if !v.Evidence.ChangesFirewall() {
		e.resumeLiftedBlock(v)
	}

	// Add the block. One for an address that may be spoofed is neither stored nor shared. The table has its own checks.
	apply := e.opts.Table.Apply
	if v.IsUnconfirmed {
		apply = e.opts.Table.ApplyLocal
	}
	result, err := apply(e.entryFor(v), e.at.Now)
	if gate, reason := gateOf(err); gate != nil {
		e.applyExemption(v, client, gate, reason)
		return
	}
	if result.Entry.Cause == block.Manual {
		return // an operator has already blocked the client
	}

	e.opts.History.RecordBlock(v)
	if v.Evidence.IsFirewalled {
		e.recordFirewall(&result.Entry)
	}
	exceedsWithMail := v.Evidence.ExceedsAllowance && e.standing(client).HasDelivered()
	needsReview := v.Prefix == v.Source && e.opts.History.NeedsReview(client, e.at.Now)
	e.out.Decisions = append(e.out.Decisions, Decision{
		Verdict:         *v,
		Client:          client,
		Result:          result,
		MayBeLegitimate: exceedsWithMail || needsReview,
	})
}

// checkGates returns the gate that keeps a verdict from becoming a block, or nil. It suffices that the client's address
// is exempt, even if the verdict is about its network. The operator is warned if a shared address is exempted.
func (e *Engine) checkGates(v *score.Verdict, client netip.Addr, listings *dnslist.Finding) (*Gate, string) {
	if !v.Evidence.IsMailServer && e.isExcusedByDNSWL(v, listings) {
		return GateLists, "listed on a DNSWL: " + listings.Describe()
	}
	if rule, ok := e.opts.Allowlist.Covers(client); ok { // the table learns of a new PTR name later
		return GateNames, rule
	}

	// The table holds the allowlist and the grace periods. It also holds the exemptions of shared addresses, so that
	// they apply to the blocks of peers.
	err := e.opts.Table.CheckExemption(singleAddress(client), e.at.Now)
	tableGate, tableReason := gateOf(err)
	if tableGate == GateNever {
		return tableGate, tableReason
	}

	// The table's other answers rank below that of CheckCollateral, which also warns the operator.
	collateral, notices := e.opts.History.CheckCollateral(v, e.at.Now)
	e.out.Notices = append(e.out.Notices, notices...)
	if collateral != "" {
		return GateOthers, collateral
	}
	return tableGate, tableReason
}

// gateOf returns the gate for an error of the block table, or nil if there is no error.
func gateOf(err error) (gate *Gate, reason string) {
	if err == nil {
		return nil, ""
	}

	var never *block.NeverError
	var held *block.HeldError
	switch {
	case errors.As(err, &never) && never.By.Sender:
		return GateNames, never.By.Rule
	case errors.As(err, &never):
		return GateNever, never.By.Rule
	case errors.As(err, &held):
		return GateUnblocked, err.Error()
	}
	return GateTable, err.Error()
}

// applyExemption records the decision that a gate has exempted a client.
func (e *Engine) applyExemption(v *score.Verdict, client netip.Addr, gate *Gate, reason string) {
	// Clear the score in the grace period after an unblock, or it would block the client when that period ends.
	if gate == GateUnblocked && !v.IsUnconfirmed {
		e.opts.History.ResetMany([]netip.Prefix{v.Prefix})
	}
	e.out.Decisions = append(e.out.Decisions, Decision{Verdict: *v, Client: client, Gate: gate, Reason: reason})
}

// entryFor returns the block table's entry for a verdict. Its Hits field is the number of offences.
func (e *Engine) entryFor(v *score.Verdict) block.Entry {
	entry := block.Entry{
		Prefix: v.Prefix,
		Kind:   block.Block,
		Cause:  v.Cause,
		Scope:  v.Scope,
		Since:  v.Since,
		Until:  v.Until,
		List:   v.List,
	}
	if v.IsUnconfirmed {
		entry.Hits = 1
		return entry
	}

	summary := v.Evidence.Summary()
	e.keepReason(&entry, &summary)
	e.keepAllowanceResult(&entry, &summary)
	summary.HasDelivered = e.standing(v.Source.Addr()).HasDelivered()
	summary.HasName = !summary.HasDelivered && nameReplacesRetry(&entry) && e.hasVerifiedName(v.Source.Addr(), e.at.Now)
	summary.WasRejected = NeedsRecheck(&entry) && e.wasRejected(v.Source.Addr(), e.at.Now)
	entry.Grounds = summary.Encode() // the explanation that peers get with the block
	entry.Hits = v.Evidence.Storms*stormLimit + v.Evidence.Stalls
	for kind, n := range v.Evidence.Counts {
		if e.offences[kind] {
			entry.Hits += n
		}
	}
	return entry
}

// cachedListings returns the recent results of dns.lists for a client, which are empty if there are none.
func (e *Engine) cachedListings(client netip.Addr) dnslist.Finding {
	if e.opts.Listings == nil {
		return dnslist.Finding{}
	}
	listings, ok := e.opts.Listings.CachedListing(client)
	if !ok {
		return dnslist.Finding{}
	}
	return listings
}

// isExcusedByDNSWL reports whether a DNSWL keeps a verdict from becoming a block. A DNSWL gives negative points, which
// raise the score that a block needs, at most to twice the threshold. It excuses neither a network nor a spamtrap hit.
func (e *Engine) isExcusedByDNSWL(v *score.Verdict, listings *dnslist.Finding) bool {
	if listings.TotalPoints >= 0 || v.Prefix != v.Source || v.Cause == block.Trap {
		return false
	}

	threshold := e.opts.Scoring.Block.Threshold
	bonus := min(-listings.TotalPoints, threshold)
	return v.Evidence.Score < threshold+bonus
}

func singleAddress(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// isIPv6Source reports whether a verdict is about the IPv6 network that is scored together with client.
func isIPv6Source(v *score.Verdict, client netip.Addr) bool {
	return v.Prefix == v.Source && !v.Prefix.IsSingleIP() && v.Prefix.Contains(client)
}

// maxSingleAddressBlocks is the number of addresses in a shared IPv6 network that are blocked individually. The next
// offending address causes a block of the whole network.
const maxSingleAddressBlocks = 3

// narrowInSharedNetwork narrows a verdict on an IPv6 network to the client's address if other hosts may share the
// network. That is assumed if it is a known client, or if the only evidence is a listing of that one address.
func (e *Engine) narrowInSharedNetwork(v *score.Verdict, client netip.Addr) {
	if !isIPv6Source(v, client) {
		return
	}

	single := singleAddress(client)
	if by := e.opts.Table.Decide(single, e.at.Now).By; v.Evidence.IsFirewalled && by != nil && by.Prefix == v.Prefix {
		return // the client is in a trial of the network's block
	}

	mayBeShared := v.IsListing() || e.activity(client).IsKnown()
	// If the network is blocked and the client has got through, it was unblocked alone, and is now blocked alone.
	wasUnblockedAlone := e.opts.Table.Blocks(v.Prefix, v.Scope, e.at.Now)
	isAmongFirst := mayBeShared && e.mayBlockAlone(single, v.Prefix)
	if wasUnblockedAlone || isAmongFirst {
		v.Prefix = single
		v.Source = single
	}
}

// mayBlockAlone reports whether an address is among the first offending addresses of a shared network.
func (e *Engine) mayBlockAlone(single, network netip.Prefix) bool {
	const maxBlocks = 1000 // several nodes may block each address
	blocks, _ := e.opts.Table.Inside(network, maxBlocks, e.at.Now)

	blocked := map[netip.Prefix]bool{}
	for _, b := range blocks {
		blocked[b.Prefix] = true
	}
	return len(blocked) < maxSingleAddressBlocks || e.opts.Table.Blocks(single, block.ScopeMX, e.at.Now)
}

// narrowInOwnNetwork narrows a verdict until it does not cover this host, so that the backup and monitoring hosts in
// its network can still connect.
func (e *Engine) narrowInOwnNetwork(v *score.Verdict, client netip.Addr) {
	// Try the client's source first. If that still covers this host, take the client's address.
	for _, narrower := range [...]netip.Prefix{e.sourceOf(client), singleAddress(client)} {
		if slices.ContainsFunc(e.ownAddrs, v.Prefix.Contains) {
			v.Prefix = narrower
			v.Source = narrower
		}
	}
}
