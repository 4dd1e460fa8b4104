package pipeline

import (
	"net/netip"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/score"
)

func TestRecheckCountsWildcardListAsUnlisted(t *testing.T) {
	const faultyList, otherList = 1, 2
	summary := score.Summary{Category: rules.CategorySpam, Points: 120, Lists: []uint16{faultyList, otherList}}
	b := block.Entry{Prefix: netip.MustParsePrefix("198.18.1.9/32"), Grounds: summary.Encode()}

	var lists DNSLists
	lists.withoutKey.Store(&[]uint16{faultyList, otherList}) // neither gives an answer

	got := lists.recheck(t.Context(), &b, wildcards{{Numbers: []uint16{faultyList}}})
	if points, ok := got.Points[faultyList]; !ok || points != 0 {
		t.Errorf("Points = %v, want 0 for the faulty list", got.Points)
	}
	if len(got.Failed) != 1 || got.Failed[0] != otherList {
		t.Errorf("Failed = %v, want only the other list", got.Failed)
	}

	got = lists.recheck(t.Context(), &b, wildcards{{Numbers: []uint16{faultyList}, OnlyIPv6: true}})
	if len(got.Failed) != 2 {
		t.Errorf("with a fault for IPv6 only, Failed = %v, want both lists", got.Failed)
	}
}
