package evidence

import (
	"net/netip"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/score"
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
	if e.IsForListing() { // the block does not come from a score
		list := blockList(e.List, a, others)
		text := "listed on " + list.Words() // in the API, Words is the text for the operator
		return &control.Grounds{Words: text, Reason: text, Lists: []control.BlockList{list}}
	}

	summary, err := score.DecodeSummary(e.Grounds) // Grounds is the encoded summary of the evidence
	if err != nil {
		return nil
	}

	grounds := &control.Grounds{Words: summary.Describe(), Reason: summary.Reason()}
	if summary.Offenders > 0 { // the block of a network names no rules
		grounds.Reason = grounds.Words
	}
	if breakdown := summary.Breakdown(); breakdown.Points != 0 {
		grounds.Sum = new(Breakdown(&breakdown))
	}
	for _, number := range summary.Lists {
		grounds.Lists = append(grounds.Lists, blockList(number, a, others))
	}
	return grounds
}

// blockList returns the name of a DNSBL and its lookup page for address a. A block identifies a DNSBL only by a number.
// The name is empty if this node does not know that number. In the URL of a page, {} stands for the address.
func blockList(number uint16, a netip.Addr, others []ListNamer) control.BlockList {
	name, page, _ := dnsbl.ListByNumber(number)
	for _, other := range others {
		if name == "" {
			name, page = other.ListByNumber(number)
		}
	}
	return control.BlockList{Number: number, Name: name, Page: strings.ReplaceAll(page, "{}", a.String())}
}

// Breakdown converts a score breakdown to its API representation.
func Breakdown(b *score.Breakdown) control.Sum {
	return control.Sum{
		Charge: b.Category,
		Points: b.Points,
		Before: b.Initial,
		Rules:  b.Rules,
		Faded:  b.Decayed,
		Words:  b.Describe(),
	}
}
