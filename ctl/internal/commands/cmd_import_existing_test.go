package commands

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// randomManualOrder returns an order for one of a few addresses, their NAT64 forms and their networks.
func randomManualOrder(random *rand.Rand) control.Order {
	host := 1 + random.IntN(8)
	prefixes := []string{
		fmt.Sprintf("192.0.2.%d/32", host),
		fmt.Sprintf("192.0.2.%d/30", host&^3),
		fmt.Sprintf("64:ff9b::192.0.2.%d/128", host),
		fmt.Sprintf("64:ff9b:1:5::192.0.2.%d/128", host),
		fmt.Sprintf("2001:db8:%d::/48", host),
		"192.0.2.0/24",
	}
	return control.Order{
		Kind:   []block.Kind{block.Block, block.Allow, block.Clear}[random.IntN(3)],
		Prefix: netip.MustParsePrefix(prefixes[random.IntN(len(prefixes))]),
		For:    "forever",
	}
}

func TestConflictRangesHaveAllEntriesThatMatter(t *testing.T) {
	everything := block.Query{Kinds: []block.Kind{block.Allow, block.Block, block.Clear}, All: true}
	for seed := range uint64(500) {
		random := rand.New(rand.NewPCG(seed, 0))
		table := block.New(block.Options{Origin: "mx1"})
		now := time.Now()
		for range 12 {
			order := randomManualOrder(random)
			e := block.Entry{Prefix: order.Prefix, Kind: order.Kind, Cause: block.Manual}
			switch e.Kind {
			case block.Block:
				e.Scope = block.ScopeAll
			case block.Clear:
				e.Until = now.Add(time.Hour)
			}
			if _, err := table.Apply(e, now); err != nil {
				t.Fatal(err)
			}
		}

		first := randomManualOrder(random)
		second := randomManualOrder(random)
		ranges, _ := conflictRanges([]*control.Order{&first, &second})

		var all, inRanges []control.Listed
		rows, _ := table.List(everything, now)
		for _, row := range rows {
			all = append(all, control.Listed{Listed: row})
			if slices.ContainsFunc(ranges, row.Prefix.Overlaps) {
				inRanges = append(inRanges, control.Listed{Listed: row})
			}
		}

		var got, want control.OrderSummary
		gotOrders := skipConflicts([]*control.Order{new(first), new(second)}, inRanges, "mx1", nil, &got)
		wantOrders := skipConflicts([]*control.Order{new(first), new(second)}, all, "mx1", nil, &want)
		if !reflect.DeepEqual(gotOrders, wantOrders) || !reflect.DeepEqual(got, want) {
			t.Fatalf("seed %d: with the entries in %v, the conflicts are %v, want %v",
				seed, ranges, got.Conflicting, want.Conflicting)
		}
	}
}

func TestConflictRanges(t *testing.T) {
	blockOf := func(p string) *control.Order {
		return &control.Order{Kind: block.Block, Prefix: netip.MustParsePrefix(p)}
	}
	automatic := blockOf("198.51.100.1/32")
	automatic.Cause = block.Dictionary

	orders := []*control.Order{automatic, blockOf("192.0.2.1/32"), blockOf("192.0.2.0/24"), blockOf("192.0.2.2/32")}
	if got, areFew := conflictRanges(orders); fmt.Sprint(got) != "[192.0.2.0/24]" || !areFew {
		t.Errorf("conflictRanges() = %v, %t, want only the network", got, areFew)
	}

	for i := range maxConflictRanges {
		orders = append(orders, blockOf(fmt.Sprintf("203.0.113.%d/32", i)))
	}
	if got, areFew := conflictRanges(orders); areFew {
		t.Errorf("conflictRanges() = %v, true, want too many", got)
	}
}
