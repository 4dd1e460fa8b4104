package replay

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/netkey"
)

// This file compares the sources that the current config blocks with those that another config or fail2ban blocks.

// A blockSet is one side of a comparison: the sources blocked by a config or by fail2ban.
type blockSet struct {
	name          string
	hosts         map[netip.Prefix]*blockedSource
	exemptSources map[netip.Prefix]*exemptSource
	prefixes      netkey.PrefixSet // the keys of hosts
}

// blockedSource describes an address or network that one of the two compared configs, or fail2ban, blocks.
type blockedSource struct {
	accepted             int // number of messages accepted from the source in the logs
	acceptedWhileBlocked int // number of accepted messages that arrived during a block
	reason               string
	// hasNarrowerBlock is true if the config or fail2ban log being compared against blocks only a smaller prefix within
	// this one. The output then lists the smaller prefix instead.
	hasNarrowerBlock bool
}

func (s *blockSet) getOrAdd(p netip.Prefix) *blockedSource {
	h := s.hosts[p]
	if h == nil {
		h = &blockedSource{}
		s.hosts[p] = h
		s.prefixes.Add(p)
	}
	return h
}

func blockSetOfReplay(r *replay, name string) *blockSet {
	s := &blockSet{name: name, hosts: map[netip.Prefix]*blockedSource{}, exemptSources: r.exemptSources}
	for _, b := range r.blocks {
		h := s.getOrAdd(b.Prefix) // a prefix may have been blocked several times
		h.accepted = max(h.accepted, int(b.Accepted))
		h.acceptedWhileBlocked += b.AcceptedWhileBlocked
		h.reason = control.DescribeCause(b.Cause) + ": " + b.Evidence + b.missingLookupsSuffix()
	}
	return s
}

// blockSetOfBans converts fail2ban's bans, which cover single addresses, to a blockSet. The source function maps an
// address to the prefix that mxshield treats as one client.
func blockSetOfBans(b *banIndex, source func(netip.Addr) netip.Prefix) *blockSet {
	s := &blockSet{name: "fail2ban", hosts: map[netip.Prefix]*blockedSource{}}
	for a, x := range b.hosts {
		h := s.getOrAdd(source(a))
		h.accepted += x.accepted
		h.acceptedWhileBlocked += x.acceptedWhileBanned
		h.reason = max(h.reason, x.describe())
	}
	return s
}

// findCovering returns the narrowest blocked prefix that covers p, and its entry.
func (s *blockSet) findCovering(p netip.Prefix) (netip.Prefix, *blockedSource) {
	outer, _ := s.prefixes.Covering(p)
	return outer, s.hosts[outer]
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
	Accepted                   int          `json:"accepted"` // number of messages accepted from the source in the logs
	AcceptedDuringCurrentBlock int          `json:"accepted_while_blocked_here"`
	AcceptedDuringOtherBlock   int          `json:"accepted_while_blocked_there"`
	CurrentReason              string       `json:"here,omitempty"` // why the current config blocks or exempts the source
	OtherReason                string       `json:"there,omitempty"`
}

// compareBlockSets lists the sources in either of the two sets, those with the most accepted mail first.
func compareBlockSets(here, there *blockSet) (list []*comparisonRow) {
	flagEnclosing := func(a, b *blockSet) {
		for p := range a.hosts {
			if w, h := b.findCovering(p); h != nil && w != p {
				h.hasNarrowerBlock = true
			}
		}
	}
	flagEnclosing(here, there)
	flagEnclosing(there, here)
	for p, h := range here.hosts {
		switch _, t := there.findCovering(p); {
		case t != nil:
			list = append(list, rowBlockedByBoth(p, h, t))
		case !h.hasNarrowerBlock:
			x := &comparisonRow{
				Source:                     p,
				BlockedBy:                  blockedByCurrentOnly,
				Accepted:                   h.accepted,
				AcceptedDuringCurrentBlock: h.acceptedWhileBlocked,
				CurrentReason:              h.reason,
			}
			x.OtherReason = there.describeExemption(p)
			list = append(list, x)
		}
	}
	for p, t := range there.hosts {
		switch w, h := here.findCovering(p); {
		case w == p: // the loop over here.hosts has already listed p
		case h != nil:
			list = append(list, rowBlockedByBoth(p, h, t))
		case !t.hasNarrowerBlock:
			x := &comparisonRow{
				Source:                   p,
				BlockedBy:                blockedByOtherOnly,
				Accepted:                 t.accepted,
				AcceptedDuringOtherBlock: t.acceptedWhileBlocked,
				OtherReason:              t.reason,
			}
			x.CurrentReason = here.describeExemption(p)
			list = append(list, x)
		}
	}
	slices.SortFunc(list, func(a, b *comparisonRow) int {
		return cmp.Or(cmp.Compare(b.Accepted, a.Accepted), -cmp.Compare(a.BlockedBy, b.BlockedBy), a.Source.Compare(b.Source))
	})
	return list
}

func rowBlockedByBoth(p netip.Prefix, here, there *blockedSource) *comparisonRow {
	x := &comparisonRow{
		Source:                     p,
		BlockedBy:                  blockedByBoth,
		Accepted:                   max(here.accepted, there.accepted),
		AcceptedDuringCurrentBlock: here.acceptedWhileBlocked,
		AcceptedDuringOtherBlock:   there.acceptedWhileBlocked,
		CurrentReason:              here.reason,
		OtherReason:                there.reason,
	}
	if here.hasNarrowerBlock { // the counts are for the enclosing network, not for this source
		x.Accepted = there.accepted
		x.AcceptedDuringCurrentBlock = min(here.acceptedWhileBlocked, there.accepted)
	} else if there.hasNarrowerBlock {
		x.Accepted = here.accepted
		x.AcceptedDuringOtherBlock = min(there.acceptedWhileBlocked, here.accepted)
	}
	return x
}

func (s *blockSet) describeExemption(p netip.Prefix) string {
	if x := s.exemptSources[p]; x != nil {
		return "exempt: " + x.Rule
	}
	return ""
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

func (c *sourceCounts) add(x *comparisonRow) {
	c.Sources++
	if x.Accepted > 0 {
		c.WithAcceptedMail++
	}
}

// printComparison prints the comparison as a table or as JSON.
func (r *replay) printComparison(took time.Duration, here, there *blockSet) error {
	list := compareBlockSets(here, there)
	sum := &comparisonSummary{CurrentName: here.name, OtherName: there.name}
	for _, x := range list {
		map[string]*sourceCounts{blockedByCurrentOnly: &sum.OnlyCurrent, blockedByOtherOnly: &sum.OnlyOther, blockedByBoth: &sum.Both}[x.BlockedBy].add(x)
	}
	if r.opts.json {
		j := json.NewEncoder(r.stdout)
		for _, x := range list {
			_ = j.Encode(x) // Flush reports any write error
		}
		s := r.summarize(took)
		s.Comparison = sum
		_ = j.Encode(s)
		return r.stdout.Flush()
	}
	r.printComparisonTable(list, sum)
	fmt.Fprintf(r.stdout, "Clients blocked only by %s: %s; only by %s: %s; by both: %s\n", sum.CurrentName, &sum.OnlyCurrent, sum.OtherName, &sum.OnlyOther, &sum.Both)
	if r.bans != nil {
		r.printConclusion(here.name)
	}
	return r.stdout.Flush()
}

func (c *sourceCounts) String() string {
	return fmt.Sprintf("%d (%d with accepted mail)", c.Sources, c.WithAcceptedMail)
}

// printComparisonTable prints the sources that are in only one of the two compared block sets. It also prints sources
// that are in both, if mail from them was accepted.
func (r *replay) printComparisonTable(list []*comparisonRow, sum *comparisonSummary) {
	list = slices.DeleteFunc(slices.Clone(list), func(x *comparisonRow) bool {
		return x.BlockedBy == blockedByBoth && x.Accepted == 0
	})
	if len(list) == 0 {
		return
	}
	w := tabwriter.NewWriter(r.stdout, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "CLIENT\tACCEPTED\tWHILE BLOCKED\tBLOCKED BY\tREASON")
	for _, x := range list {
		by := "both"
		why := x.CurrentReason
		switch x.BlockedBy {
		case blockedByCurrentOnly:
			by = "only " + sum.CurrentName
			if x.OtherReason != "" {
				why += "; " + sum.OtherName + ": " + x.OtherReason
			}
		case blockedByOtherOnly:
			by = "only " + sum.OtherName
			why = x.OtherReason
			if x.CurrentReason != "" {
				why += "; " + sum.CurrentName + ": " + x.CurrentReason
			}
		}
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s\n", control.ShortPrefix(x.Source), x.Accepted, max(x.AcceptedDuringCurrentBlock, x.AcceptedDuringOtherBlock), by, why)
	}
}
