package pipeline

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config/rules"
	"github.com/mxshield/mxshield/agent/detect/engine"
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

// A list may be suspended for a timeout or by the circuit breaker before it is found to list every address.
func TestWildcardEndsBlocksOfSuspendedList(t *testing.T) {
	const faultyList, otherList = 1, 2
	now := time.Now()
	table := block.New(block.Options{Origin: "mx1"})
	table.SetRejectingLists([]uint16{faultyList, otherList}, now)
	for list, client := range map[uint16]string{faultyList: "198.18.1.9/32", otherList: "198.18.2.9/32"} {
		entry := block.Entry{
			Prefix: netip.MustParsePrefix(client),
			Kind:   block.Block,
			Cause:  block.DNSBL,
			Scope:  block.ScopeMX,
			List:   list,
			Until:  now.Add(time.Hour),
		}
		if _, err := table.Apply(entry, now); err != nil {
			t.Fatal(err)
		}
	}
	table.SetRejectingLists(nil, now)

	var got []engine.Input
	submit := func(in engine.Input) { got = append(got, in) }
	lists := DNSLists{opts: DNSListsOptions{Table: table}}
	lists.endWildcardBlocks(t.Context(), wildcards{{Numbers: []uint16{faultyList}}}, map[blockVersion]bool{}, submit)

	want := engine.WildcardListing(netip.MustParsePrefix("198.18.1.9/32"))
	if len(got) != 1 || got[0] != want {
		t.Errorf("the inputs are %v, want only %v", got, want)
	}
}
