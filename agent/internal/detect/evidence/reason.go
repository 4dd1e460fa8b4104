package evidence

import (
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
)

// This file explains why a block was made, using only the data that is replicated to all nodes. The agent uses this
// code, and so does mxshieldctl when no agent responds.

// A ListNamer maps the number of a DNSBL that is not built in to its name and web page. Package mtareject implements it
// for the MTA's lists, and package dnslist for the configured ones.
type ListNamer interface {
	ListByNumber(uint16) (name, page string)
}

// Explain returns the reason for an automatic block, or nil if the entry does not record one. DNSBL lookup URLs in the
// result refer to address a. The ListNamers in others supply the names of DNSBLs that are not built in.
func Explain(e *block.Entry, a netip.Addr, others ...ListNamer) *control.Grounds {
	list := func(n uint16) control.BlockList {
		name, page, _ := dnsbl.ListByNumber(n)
		for _, o := range others {
			if name == "" {
				name, page = o.ListByNumber(n)
			}
		}
		return control.BlockList{Number: n, Name: name, Page: strings.ReplaceAll(page, "{}", a.String())}
	}
	if e.List != 0 {
		l := list(e.List)
		return &control.Grounds{
			Words:  "listed on " + l.Words(),
			Reason: "listed on " + l.Words(),
			Lists:  []control.BlockList{l},
		}
	}
	g, err := score.DecodeSummary(e.Grounds)
	if err != nil {
		return nil
	}
	to := &control.Grounds{Words: g.Describe(), Reason: g.Reason()}
	if sum := g.Breakdown(); sum.Points != 0 {
		s := Breakdown(&sum)
		to.Sum = &s
	}
	for _, n := range g.Lists {
		to.Lists = append(to.Lists, list(n))
	}
	return to
}

// Breakdown converts a score breakdown to its API representation.
func Breakdown(c *score.Breakdown) control.Sum {
	sum := control.Sum{Charge: c.Category, Points: c.Points, Before: c.Initial, Faded: c.Decayed, Words: c.Describe()}
	for _, r := range c.Rules {
		sum.Rules = append(sum.Rules, control.Rule(r))
	}
	return sum
}
