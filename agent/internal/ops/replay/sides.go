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
)

// This file compares which sources two sides block.

// A side is a config, or fail2ban.
type side struct {
	name   string
	hosts  map[netip.Prefix]*sideHost
	spared map[netip.Prefix]*replaySpared
	widths [129]bool // the lengths of the prefixes in hosts
}

// sideHost is a source or network that a side blocks.
type sideHost struct {
	accepted int // messages accepted from it in the files
	lost     int // how many of these came while it was blocked
	why      string
	around   bool // the other side blocks something inside it, which is listed instead
}

func (s *side) host(p netip.Prefix) *sideHost {
	h := s.hosts[p]
	if h == nil {
		h = &sideHost{}
		s.hosts[p], s.widths[p.Bits()] = h, true
	}
	return h
}

func sideOf(r *replay, name string) *side {
	s := &side{name: name, hosts: map[netip.Prefix]*sideHost{}, spared: r.spared}
	for _, b := range r.blocks {
		h := s.host(b.Prefix) // it may have been blocked several times
		h.accepted = max(h.accepted, int(b.Accepted))
		h.lost += b.Lost
		h.why = b.Cause.String() + ": " + b.Evidence + b.unasked()
	}
	return s
}

// sideOfBans returns the side of fail2ban, which bans single addresses. source returns the prefix that counts as one source
// here.
func sideOfBans(b *bans, source func(netip.Addr) netip.Prefix) *side {
	s := &side{name: "fail2ban", hosts: map[netip.Prefix]*sideHost{}}
	for a, x := range b.hosts {
		h := s.host(source(a))
		h.accepted += x.accepted
		h.lost += x.lost
		h.why = max(h.why, x.words())
	}
	return s
}

// blocker returns the prefix around p that a side blocks.
func (s *side) blocker(p netip.Prefix) (netip.Prefix, *sideHost) {
	for bits := p.Bits(); bits >= 0; bits-- {
		if !s.widths[bits] {
			continue
		}
		if w, err := p.Addr().Prefix(bits); err == nil && s.hosts[w] != nil {
			return w, s.hosts[w]
		}
	}
	return netip.Prefix{}, nil
}

// Which side blocks a source, in the JSON output.
const (
	blockedHere  = "here"  // by this config
	blockedThere = "there" // by the other side
	blockedBoth  = "both"
)

// sidesHost is a source that at least one side blocks. The field names are those of the JSON output.
type sidesHost struct {
	Source    netip.Prefix `json:"source"`
	Blocked   string       `json:"blocked"`
	Accepted  int          `json:"accepted"` // messages accepted from it in the files
	LostHere  int          `json:"accepted_while_blocked_here"`
	LostThere int          `json:"accepted_while_blocked_there"`
	Here      string       `json:"here,omitempty"` // why it is blocked or not
	There     string       `json:"there,omitempty"`
}

// compareSides lists the sources that a side blocks. Those with accepted mail come first.
func compareSides(here, there *side) (list []*sidesHost) {
	mark := func(a, b *side) {
		for p := range a.hosts {
			if w, h := b.blocker(p); h != nil && w != p {
				h.around = true
			}
		}
	}
	mark(here, there)
	mark(there, here)
	for p, h := range here.hosts {
		switch _, t := there.blocker(p); {
		case t != nil:
			list = append(list, bothBlock(p, h, t))
		case !h.around:
			x := &sidesHost{Source: p, Blocked: blockedHere, Accepted: h.accepted, LostHere: h.lost, Here: h.why}
			x.There = there.sparedWords(p)
			list = append(list, x)
		}
	}
	for p, t := range there.hosts {
		switch w, h := here.blocker(p); {
		case w == p: // the first loop has listed it
		case h != nil:
			list = append(list, bothBlock(p, h, t))
		case !t.around:
			x := &sidesHost{Source: p, Blocked: blockedThere, Accepted: t.accepted, LostThere: t.lost, There: t.why}
			x.Here = here.sparedWords(p)
			list = append(list, x)
		}
	}
	slices.SortFunc(list, func(a, b *sidesHost) int {
		return cmp.Or(cmp.Compare(b.Accepted, a.Accepted), -cmp.Compare(a.Blocked, b.Blocked), a.Source.Compare(b.Source))
	})
	return list
}

func bothBlock(p netip.Prefix, here, there *sideHost) *sidesHost {
	x := &sidesHost{Source: p, Blocked: blockedBoth, Accepted: max(here.accepted, there.accepted), LostHere: here.lost, LostThere: there.lost, Here: here.why, There: there.why}
	if here.around { // these are the numbers of a network, not of this source
		x.Accepted, x.LostHere = there.accepted, min(here.lost, there.accepted)
	} else if there.around {
		x.Accepted, x.LostThere = here.accepted, min(there.lost, here.accepted)
	}
	return x
}

func (s *side) sparedWords(p netip.Prefix) string {
	if x := s.spared[p]; x != nil {
		return "spared: " + x.By
	}
	return ""
}

// sidesSummary is the summary of a comparison.
type sidesSummary struct {
	Here      string     `json:"here"`
	There     string     `json:"there"`
	OnlyHere  sidesCount `json:"only_here"`
	OnlyThere sidesCount `json:"only_there"`
	Both      sidesCount `json:"both"`
}

type sidesCount struct {
	Sources  int `json:"sources"`
	Accepted int `json:"with_accepted_mail"`
}

func (c *sidesCount) add(x *sidesHost) {
	if c.Sources++; x.Accepted > 0 {
		c.Accepted++
	}
}

// reportSides prints the comparison.
func (r *replay) reportSides(took time.Duration, here, there *side) error {
	list := compareSides(here, there)
	sum := &sidesSummary{Here: here.name, There: there.name}
	for _, x := range list {
		map[string]*sidesCount{blockedHere: &sum.OnlyHere, blockedThere: &sum.OnlyThere, blockedBoth: &sum.Both}[x.Blocked].add(x)
	}
	if r.opts.json {
		j := json.NewEncoder(r.out)
		for _, x := range list {
			_ = j.Encode(x) // Flush returns the error
		}
		s := r.summary(took)
		s.Against = sum
		_ = j.Encode(s)
		return r.out.Flush()
	}
	r.tableSides(list, sum)
	fmt.Fprintf(r.out, "blocked only by %s: %s; only by %s: %s; by both: %s\n", sum.Here, &sum.OnlyHere, sum.There, &sum.OnlyThere, &sum.Both)
	if r.bans != nil {
		r.sayVerdict(here.name)
	}
	return r.out.Flush()
}

func (c *sidesCount) String() string {
	return fmt.Sprintf("%d (%d with accepted mail)", c.Sources, c.Accepted)
}

// tableSides lists the sources on which the sides differ, and those that both block although mail came from them.
func (r *replay) tableSides(list []*sidesHost, sum *sidesSummary) {
	list = slices.DeleteFunc(slices.Clone(list), func(x *sidesHost) bool { return x.Blocked == blockedBoth && x.Accepted == 0 })
	if len(list) == 0 {
		return
	}
	w := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "SOURCE\tACCEPTED\tWHILE BLOCKED\tBLOCKED BY\tWHY")
	for _, x := range list {
		by, why := "both", x.Here
		switch x.Blocked {
		case blockedHere:
			by = "only " + sum.Here
			if x.There != "" {
				why += "; " + sum.There + ": " + x.There
			}
		case blockedThere:
			by, why = "only "+sum.There, x.There
			if x.Here != "" {
				why += "; " + sum.Here + ": " + x.Here
			}
		}
		fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%s\n", control.ShortPrefix(x.Source), x.Accepted, max(x.LostHere, x.LostThere), by, why)
	}
}
