package replay

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/netkey"
)

// This file compares the sources that the current config blocks with those that the other side blocks, which is another
// config or fail2ban. Each source gets a row that states who blocks it and how much of its mail was accepted.
//
// The sides may block prefixes of different sizes. If one blocks 192.0.2.0/24 and the other only 192.0.2.7, there is
// one row, for 192.0.2.7, which both block. The network gets a row of its own only if the other side blocks nothing
// smaller in it.

// A blockSet is one side of a comparison: the sources blocked by a config or by fail2ban.
type blockSet struct {
	name          string
	sources       map[netip.Prefix]*blockedSource
	exemptSources map[netip.Prefix]*exemptSource
	prefixes      netkey.PrefixSet // the keys of sources
}

// blockedSource describes an address or network that one of the two compared configs, or fail2ban, blocks.
type blockedSource struct {
	accepted             int // number of messages accepted from the source in the logs
	acceptedWhileBlocked int // number of accepted messages that arrived during a block
	reason               string
	// hasNarrowerBlock is true if the opposite side blocks a smaller prefix within this one. The output then lists the
	// smaller prefix instead.
	hasNarrowerBlock bool
}

func (s *blockSet) getOrAdd(p netip.Prefix) *blockedSource {
	source := s.sources[p]
	if source == nil {
		source = &blockedSource{}
		s.sources[p] = source
		s.prefixes.Add(p)
	}
	return source
}

// blockSetOfReplay returns the sources that a finished replay has blocked. The name identifies its config.
func blockSetOfReplay(r *replay, name string) *blockSet {
	s := &blockSet{name: name, sources: map[netip.Prefix]*blockedSource{}, exemptSources: r.exemptSources}
	for _, b := range r.blocks {
		source := s.getOrAdd(b.Prefix) // a prefix may have been blocked several times
		source.accepted = max(source.accepted, int(b.Accepted))
		source.acceptedWhileBlocked += b.AcceptedWhileBlocked
		source.reason = control.DescribeCause(b.Cause) + ": " + b.reason + missingLookupsSuffix(b.MissingLookups)
	}
	return s
}

// blockSetOfBans converts fail2ban's bans, which cover single addresses, to a blockSet. The function sourcePrefix maps
// an address to the prefix that mxshield treats as one client.
func blockSetOfBans(bans *banIndex, sourcePrefix func(netip.Addr) netip.Prefix) *blockSet {
	s := &blockSet{name: "fail2ban", sources: map[netip.Prefix]*blockedSource{}}
	for addr, host := range bans.hosts {
		source := s.getOrAdd(sourcePrefix(addr))
		source.accepted += host.accepted
		source.acceptedWhileBlocked += host.acceptedWhileBanned
		// Several addresses may belong to one source. The choice of a reason must not depend on the map's order.
		source.reason = max(source.reason, host.describe())
	}
	return s
}

// findCovering returns the narrowest blocked prefix that covers p, and its entry. The entry is nil if there is
// none.
func (s *blockSet) findCovering(p netip.Prefix) (netip.Prefix, *blockedSource) {
	outer, _ := s.prefixes.Covering(p)
	return outer, s.sources[outer]
}

// markEnclosing sets hasNarrowerBlock for the networks in s that contain a smaller prefix of other.
func (s *blockSet) markEnclosing(other *blockSet) {
	for p := range other.sources {
		if outer, source := s.findCovering(p); source != nil && outer != p {
			source.hasNarrowerBlock = true
		}
	}
}

// These values indicate in the JSON output whether the current config, the one it is compared with, or both block a
// source.
const (
	blockedByCurrentOnly = "here"  // blocked only by the current config
	blockedByOtherOnly   = "there" // blocked only by the other config or by fail2ban
	blockedByBoth        = "both"
)

// comparisonRow is a source that at least one of the two compared configs, or fail2ban, blocks. It is written as one
// line of the JSON output.
type comparisonRow struct {
	Source                     netip.Prefix `json:"source"`
	BlockedBy                  string       `json:"blocked"`
	Accepted                   int          `json:"accepted"` // messages accepted from the source in the logs
	AcceptedDuringCurrentBlock int          `json:"accepted_while_blocked_here"`
	AcceptedDuringOtherBlock   int          `json:"accepted_while_blocked_there"`

	// The reasons state why each side blocks or exempts the source.
	CurrentReason string `json:"here,omitempty"`
	OtherReason   string `json:"there,omitempty"`
}

// compareBlockSets lists the sources in either of the two sets, those with the most accepted mail first.
func compareBlockSets(current, other *blockSet) (rows []*comparisonRow) {
	other.markEnclosing(current)
	current.markEnclosing(other)

	for p, ours := range current.sources {
		_, theirs := other.findCovering(p)
		switch {
		case theirs != nil:
			rows = append(rows, newComparisonRow(p, blockedByBoth, ours, theirs))
		case !ours.hasNarrowerBlock:
			rows = append(rows, newComparisonRow(p, blockedByCurrentOnly, ours, other.notBlocked(p)))
		}
	}

	for p, theirs := range other.sources {
		outer, ours := current.findCovering(p)
		switch {
		case outer == p: // the first loop has already listed p
		case ours != nil:
			rows = append(rows, newComparisonRow(p, blockedByBoth, ours, theirs))
		case !theirs.hasNarrowerBlock:
			rows = append(rows, newComparisonRow(p, blockedByOtherOnly, current.notBlocked(p), theirs))
		}
	}

	slices.SortFunc(rows, func(a, b *comparisonRow) int {
		return cmp.Or(
			cmp.Compare(b.Accepted, a.Accepted),
			cmp.Compare(b.BlockedBy, a.BlockedBy),
			a.Source.Compare(b.Source),
		)
	})
	return rows
}

// newComparisonRow combines what the two sides know about the source p.
func newComparisonRow(p netip.Prefix, blockedBy string, current, other *blockedSource) *comparisonRow {
	row := &comparisonRow{
		Source:                     p,
		BlockedBy:                  blockedBy,
		Accepted:                   max(current.accepted, other.accepted),
		AcceptedDuringCurrentBlock: current.acceptedWhileBlocked,
		AcceptedDuringOtherBlock:   other.acceptedWhileBlocked,
		CurrentReason:              current.reason,
		OtherReason:                other.reason,
	}

	// The counts of a side that blocks an enclosing network are for that network, not for this source.
	if current.hasNarrowerBlock {
		row.Accepted = other.accepted
		row.AcceptedDuringCurrentBlock = min(current.acceptedWhileBlocked, other.accepted)
	} else if other.hasNarrowerBlock {
		row.Accepted = current.accepted
		row.AcceptedDuringOtherBlock = min(other.acceptedWhileBlocked, current.accepted)
	}
	return row
}

// notBlocked returns the entry for a source that s does not block. Its reason names the exemption, if there is one.
func (s *blockSet) notBlocked(p netip.Prefix) *blockedSource {
	source := &blockedSource{}
	if exempt := s.exemptSources[p]; exempt != nil {
		source.reason = "exempt: " + exempt.Rule
	}
	return source
}

// comparisonSummary holds the totals of a comparison.
type comparisonSummary struct {
	CurrentName string       `json:"here"`
	OtherName   string       `json:"there"`
	OnlyCurrent sourceCounts `json:"only_here"`
	OnlyOther   sourceCounts `json:"only_there"`
	Both        sourceCounts `json:"both"`
}

type sourceCounts struct {
	Sources          int `json:"sources"`
	WithAcceptedMail int `json:"with_accepted_mail"`
}

func (c *sourceCounts) add(row *comparisonRow) {
	c.Sources++
	if row.Accepted > 0 {
		c.WithAcceptedMail++
	}
}

func (c sourceCounts) String() string {
	return fmt.Sprintf("%d (%d with accepted mail)", c.Sources, c.WithAcceptedMail)
}

// printComparison prints the comparison as a table or as JSON. It then fails if part of the logs could not be read.
func (r *replay) printComparison(current, other *blockSet) error {
	rows := compareBlockSets(current, other)
	totals := &comparisonSummary{CurrentName: current.name, OtherName: other.name}
	for _, row := range rows {
		switch row.BlockedBy {
		case blockedByCurrentOnly:
			totals.OnlyCurrent.add(row)
		case blockedByOtherOnly:
			totals.OnlyOther.add(row)
		case blockedByBoth:
			totals.Both.add(row)
		}
	}

	if r.opts.json {
		for _, row := range rows {
			r.printJSON(row)
		}
		r.sortBlocks()
		summary := r.summarize()
		summary.Comparison = totals
		r.printJSON(summary)
	} else {
		r.printComparisonTable(rows, totals)
		r.printLinef("Clients blocked only by %s: %s; only by %s: %s; by both: %s",
			totals.CurrentName, totals.OnlyCurrent, totals.OtherName, totals.OnlyOther, totals.Both)
		if r.bans != nil {
			r.printConclusion(current.name)
		}
	}
	return errors.Join(r.stdout.Flush(), r.incompleteError())
}

// printComparisonTable prints the sources that are in only one of the two compared block sets. It also prints sources
// that are in both, if mail from them was accepted.
func (r *replay) printComparisonTable(rows []*comparisonRow, totals *comparisonSummary) {
	t := table{
		headings: []string{"CLIENT", "ACCEPTED", "WHILE BLOCKED", "BLOCKED BY", "REASON"},
		foldable: []string{"REASON", "BLOCKED BY", "WHILE BLOCKED"},
	}

	for _, row := range rows {
		if row.BlockedBy == blockedByBoth && row.Accepted == 0 {
			continue
		}
		whileBlocked := max(row.AcceptedDuringCurrentBlock, row.AcceptedDuringOtherBlock)
		blockedBy, reason := row.describe(totals.CurrentName, totals.OtherName)
		t.addRow(control.ShortPrefix(row.Source), row.Accepted, whileBlocked, blockedBy, reason)
	}
	t.print(r.stdout, r.opts.termWidth)
}

// describe returns the columns BLOCKED BY and REASON, given the names of the two sides. If only one side blocks the
// source and the other exempts it, the reason includes that exemption.
func (row *comparisonRow) describe(currentName, otherName string) (blockedBy, reason string) {
	switch row.BlockedBy {
	case blockedByCurrentOnly:
		reason = row.CurrentReason
		if row.OtherReason != "" {
			reason += "; " + otherName + ": " + row.OtherReason
		}
		return "only " + currentName, reason
	case blockedByOtherOnly:
		reason = row.OtherReason
		if row.CurrentReason != "" {
			reason += "; " + currentName + ": " + row.CurrentReason
		}
		return "only " + otherName, reason
	}
	return "both", row.CurrentReason
}
