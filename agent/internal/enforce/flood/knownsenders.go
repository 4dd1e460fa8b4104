package flood

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/bpf"
)

// clientClass determines how a source is treated during a flood.
type clientClass uint8

const (
	unknownClient clientClass = iota // a client that may be delayed during a flood
	knownSender                      // a client that is never delayed
	exemptClient                     // a client that is never blocked automatically
)

// syncKnownSenders updates the BPF map of known senders with the changes from package known. Sources that are exempt
// from automatic blocks count as known too. Allowlisted sources are in a separate BPF map.
func (ctl *controller) syncKnownSenders(context.Context) {
	now := ctl.opts.Table.TrustedNow(time.Now())
	senders := ctl.opts.History.Senders
	ctl.forgetRemoteSenders()

	exempt := ctl.exemptSources(now)
	known, removed := senders.Changes(now, false)
	for p := range ctl.clientClasses { // no lock needed: only syncKnownSenders changes the map
		if exempt[p] != exemptClient && !ctl.opts.History.Activity(p.Addr(), time.Now()).IsKnownSender() {
			removed = append(removed, p.Addr())
		}
	}

	err := ctl.shield.ChangeKnownSenders(removed, appendExempt(known, exempt))
	if err != nil { // the BPF map is full or does not exist yet
		known, _ = senders.Changes(now, true)
		err = ctl.shield.SetKnownSenders(appendExempt(known, exempt))
	}
	ctl.warnings.Check("flood known",
		"cannot write the known senders to the eBPF filter, so they may be delayed in a flood", err)

	if n := senders.EvictedToday(); n > 0 {
		text := fmt.Sprintf("the table of known senders is full: %s evicted today and may be delayed in a flood",
			hint.Count(n, "sender was", "senders were"))
		ctl.warnings.Warn("flood room", text, nil)
	} else {
		ctl.warnings.Clear("flood room")
	}

	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.clientClasses = exempt
	ctl.stats.Known = senders.ReportedCount()
}

// exemptSources returns the sources that the scorer exempts from automatic blocks on the group's ports.
func (ctl *controller) exemptSources(now time.Time) map[netip.Prefix]clientClass {
	all := map[netip.Prefix]clientClass{}
	for _, s := range ctl.opts.History.Exemptions(now) {
		if !s.SubmissionOnly || ctl.group.scope == bpf.ScopeSubmission {
			all[sourceOf(s.Prefix.Addr())] = exemptClient
		}
	}
	return all
}

func appendExempt(list []netip.Addr, exempt map[netip.Prefix]clientClass) []netip.Addr {
	for p := range exempt {
		list = append(list, p.Addr())
	}
	return list
}

// classify returns how an address is treated during a flood. It takes an address rather than a prefix, because an
// allowlist entry may cover only part of an IPv6 /64. A sender that only other cluster nodes know has the sessions
// of an unknown client, because those nodes may report false data.
func (ctl *controller) classify(addr netip.Addr) clientClass {
	addr = addr.Unmap()
	now := time.Now()
	decision := ctl.opts.Table.Decide(netip.PrefixFrom(addr, addr.BitLen()), now)
	switch decision.Rule {
	case block.RuleNever, block.RuleConfig, block.RuleManualAllow, block.RuleSender:
		return exemptClient
	}

	ctl.mu.Lock()
	class := ctl.clientClasses[sourceOf(addr)]
	ctl.mu.Unlock()
	if class == unknownClient && ctl.opts.History.Activity(addr, now).IsLocallyKnownSender() {
		return knownSender
	}
	return class
}

// explainKnownSender returns the reason why a source is never delayed during a flood, or "" if it may be delayed.
func (ctl *controller) explainKnownSender(a netip.Addr) string {
	activity := ctl.opts.History.Activity(a, time.Now())
	if activity.IsKnownSender() {
		return "known sender, never delayed: " + activity.Reasons.String()
	}
	return ""
}

// forgetRemoteSenders discards all known senders that were learned from peers if a peer has been suspended since the
// last call. The remaining peers resend their known senders within an hour.
func (ctl *controller) forgetRemoteSenders() {
	suspended := ctl.opts.Table.Suspended()
	isNew := func(name string) bool { return !slices.Contains(ctl.suspendedNodes, name) }
	if slices.ContainsFunc(suspended, isNew) {
		ctl.opts.History.Senders.ClearPeerReports()
	}
	ctl.suspendedNodes = suspended
}
