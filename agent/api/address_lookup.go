package api

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/lib/task"
)

// allowlistUpdateTimeout is how long Lookup waits for a new allowlist entry to reach the blocklist.
const allowlistUpdateTimeout = time.Second

// Lookup serves `mxshieldctl lookup`. It returns the blocklist decision together with fresh DNSBL and reverse DNS
// results for the address.
func (h *Helpdesk) Lookup(ctx context.Context, addr netip.Addr) (control.Lookup, error) {
	result := control.Lookup{
		Address:   addr,
		Node:      h.opts.Node,
		Now:       time.Now().UTC(),
		Lists:     []control.ListAnswer{},
		Threshold: h.opts.Block.Threshold,
	}

	// Query reverse DNS, AbuseIPDB and the lists concurrently. Each lookup writes different fields.
	var lookups task.Group
	newlyAllowed := false
	lookups.Go(func() {
		names := h.opts.Resolver.FCrDNS(ctx, addr)
		_, newlyAllowed = h.opts.Names.ObserveNames(addr, &names)
		result.RDNS = names.State.String()
		for _, name := range names.Claimed {
			verified := slices.Contains(names.Verified, name)
			result.Names = append(result.Names, control.Name{Name: name, Verified: verified})
		}
	})
	lookups.Go(func() { result.AbuseIPDB = h.opts.Reporter.LookupScore(ctx, addr) })
	h.addListAnswers(ctx, &result)
	lookups.Wait()

	// Add the decision. If the reverse DNS name has just matched an allowlist entry, the decision is about to change.
	prefix := singleAddress(addr)
	if newlyAllowed {
		h.awaitExemption(ctx, prefix)
	}
	why, err := h.opts.Explainer.Why(prefix)
	if err != nil {
		return control.Lookup{}, err
	}
	result.Decision = why.Decision
	result.Words = why.Words
	if i := slices.IndexFunc(result.Lists, isListing); i >= 0 && !why.Decision.Drop && !why.DNSBL.Rejects(prefix) {
		result.Words = DescribeDecision(&why, h.opts.Node, "it is listed on "+result.Lists[i].Zone, why.Now)
	}
	result.Warnings = why.Warnings
	result.Owner = why.Owner

	if len(result.Lists) == 0 {
		reason := "dns.lists is empty, and the mail log shows no DNSBL rejections"
		if len(h.opts.Lists.Engine().Lists()) > 0 {
			reason = "none of them covers this IP address"
		}
		result.Warnings = append(result.Warnings, "no DNSBL was queried: "+reason)
	}

	result.Allowed = h.describeExemptingRule(addr, why.Decision)
	return result, nil
}

func isListing(answer control.ListAnswer) bool { return answer.Says == "listed" }

// describeExemptingRule returns the rule that exempts an address from automatic blocks, or "" if there is none.
func (h *Helpdesk) describeExemptingRule(addr netip.Addr, decision block.Decision) string {
	dnsEntry, _ := h.opts.Names.Covers(addr) // such as spf:example.org
	rule := decision.Never
	isAllowedByName := dnsEntry != "" && decision.Rule == block.RuleSender
	if rule == nil || isAllowedByName {
		return dnsEntry
	}
	return fmt.Sprintf("%s (%s)", rule.Rule, rule.Prefix)
}

// addListAnswers queries the configured lists, and those that the MTA uses. Only the former add points.
func (h *Helpdesk) addListAnswers(ctx context.Context, result *control.Lookup) {
	if engine := h.opts.Lists.Engine(); engine != nil {
		for _, answer := range engine.Report(ctx, result.Address) {
			result.Lists = append(result.Lists, evidence.ListAnswer(answer))
			result.Sum += answer.Points
		}
	}
	for _, answer := range h.opts.MTARejects.Report(ctx, result.Address) {
		result.Lists = append(result.Lists, evidence.ListAnswer(answer))
	}
}

// awaitExemption waits until the maintenance loop has exempted p, whose reverse DNS name has just matched an allowlist
// entry, so that the response reflects the entry.
func (h *Helpdesk) awaitExemption(ctx context.Context, p netip.Prefix) {
	ctx, cancel := context.WithTimeout(ctx, allowlistUpdateTimeout)
	defer cancel()

	for ctx.Err() == nil && h.opts.Explainer.Decide(p).Never == nil {
		time.Sleep(10 * time.Millisecond)
	}
}
