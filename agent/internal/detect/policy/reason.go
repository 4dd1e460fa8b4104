package policy

import (
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
)

// This file explains why a block was made, from the data that all hosts of a cluster share. The agent uses it, and so
// does mxshieldctl when no agent responds.

// A ListNamer knows DNS lists that are no presets. Package mtareject has those of the mail server, and package dnslist those of the config.
type ListNamer interface {
	ByNumber(uint16) (name, page string)
}

// GroundsOf returns why an automatic block was made, or nil if the entry does not tell. The links in it are about address a. others know the names
// of further DNS lists.
func GroundsOf(e *block.Entry, a netip.Addr, others ...ListNamer) *control.Grounds {
	list := func(n uint16) control.BlockList {
		name, page, _ := dnslist.ListByNumber(n)
		for _, o := range others {
			if name == "" {
				name, page = o.ByNumber(n)
			}
		}
		return control.BlockList{Number: n, Name: name, Page: strings.ReplaceAll(page, "{}", a.String())}
	}
	if e.List != 0 {
		l := list(e.List)
		return &control.Grounds{Words: "the mail server refuses it by " + l.Words(), Reason: "refused by " + l.Words(), Lists: []control.BlockList{l}}
	}
	g, err := score.ReadGrounds(e.Grounds)
	if err != nil {
		return nil
	}
	to := &control.Grounds{Words: g.Words(), Reason: g.Reason()}
	if sum := g.Sum(); sum.Points != 0 {
		s := Sum(&sum)
		to.Sum = &s
	}
	for _, n := range g.Lists {
		to.Lists = append(to.Lists, list(n))
	}
	return to
}

// Sum returns the form that a sum has in the API.
func Sum(c *score.Sum) control.Sum {
	sum := control.Sum{Charge: c.Charge, Points: c.Points, Before: c.Before, Faded: c.Faded, Words: c.Words()}
	for _, r := range c.Rules {
		sum.Rules = append(sum.Rules, control.Rule(r))
	}
	return sum
}
