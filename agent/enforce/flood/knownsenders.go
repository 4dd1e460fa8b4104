package flood

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/bpf"
)

// This file keeps track of the clients that a flood never delays: known senders, which have a history of accepted mail
// or logins, and clients that are exempt from automatic blocks. The BPF program has them in a map, so that it admits
// their SYNs without asking the agent.

// clientClass determines how a source is treated during a flood.
type clientClass uint8

const (
	unknownClient clientClass = iota // a client that may be delayed during a flood
	knownSender                      // a client that is never delayed
	exemptClient                     // a client that is never blocked automatically
)

// syncKnownSenders updates the BPF map of known senders with the changes since the last call. The map also holds the
// sources that are exempt from automatic blocks. Allowlisted sources are in a separate BPF map.
func (ctl *controller) syncKnownSenders() {
	const changesOnly, allSenders = false, true

	now := ctl.opts.Table.TrustedNow(time.Now())
	senders := ctl.opts.History.Senders

	// A source that has lost its exemption is removed, unless it is a known sender too.
	exempt := ctl.exemptSources(now)
	known, removed := senders.Changes(now, changesOnly)
	for p := range ctl.exempt { // no lock needed: only syncKnownSenders changes the map
		if !exempt[p] && !ctl.opts.History.Activity(p.Addr(), time.Now()).IsKnownSender() {
			removed = append(removed, p.Addr())
		}
	}

	err := ctl.opts.Shield.ChangeKnownSenders(removed, appendExempt(known, exempt))
	if err != nil { // the BPF map is full or does not exist yet, so write all of it
		known, _ = senders.Changes(now, allSenders)
		err = ctl.opts.Shield.SetKnownSenders(appendExempt(known, exempt))
	}
	ctl.opts.Warnings.Check("flood known",
		"cannot write the known senders to the eBPF filter, so they may be delayed in a flood", err)

	ctl.setExempt(exempt)
}

// setExempt stores a result of exemptSources, and updates the number of known senders in the status.
func (ctl *controller) setExempt(exempt map[netip.Prefix]bool) {
	ctl.mu.Lock()
	defer ctl.mu.Unlock()
	ctl.exempt = exempt
	ctl.stats.Known = ctl.opts.History.Senders.ReportedCount()
}

// exemptSources returns the sources that the scorer exempts from automatic blocks on the group's ports. These include
// addresses from which many users log in. An address with fewer users is only a known sender.
func (ctl *controller) exemptSources(now time.Time) map[netip.Prefix]bool {
	exempt := map[netip.Prefix]bool{}
	for _, exemption := range ctl.opts.History.Exemptions(now) {
		if !exemption.SubmissionOnly || ctl.group.scope == bpf.ScopeSubmission {
			exempt[sourceOf(exemption.Prefix.Addr())] = true
		}
	}
	return exempt
}

// appendExempt appends the first address of each exempt source to list.
func appendExempt(list []netip.Addr, exempt map[netip.Prefix]bool) []netip.Addr {
	for p := range exempt {
		list = append(list, p.Addr())
	}
	return list
}

// classify returns how an address is treated during a flood. It takes an address rather than a prefix, because an
// allowlist entry may cover only part of an IPv6 /64.
//
// A sender that only other cluster nodes know is classed as an unknown client, because those nodes may report false
// data. Its SYNs are not delayed, but its sessions are closed if they stall.
func (ctl *controller) classify(addr netip.Addr) clientClass {
	addr = addr.Unmap()
	now := time.Now()
	decision := ctl.opts.Table.Decide(netip.PrefixFrom(addr, addr.BitLen()), now)
	switch decision.Rule {
	case block.RuleNever, block.RuleConfig, block.RuleManualAllow, block.RuleSender:
		return exemptClient
	}

	ctl.mu.Lock()
	isExempt := ctl.exempt[sourceOf(addr)]
	ctl.mu.Unlock()

	switch {
	case isExempt:
		return exemptClient
	case ctl.opts.History.Activity(addr, now).IsLocallyKnownSender():
		return knownSender
	}
	return unknownClient
}
