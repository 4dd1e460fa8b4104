package pipeline

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

func TestOneNodeRechecksEachBlock(t *testing.T) {
	nodes := []string{"mx1", "mx2", "mx3"}
	shares := map[string]int{}
	for i := range byte(60) {
		for _, origin := range []string{"mx2", "gone"} {
			b := block.Entry{Origin: origin, Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, i, 9}), 32)}
			var got []string
			for j, self := range nodes {
				duty := recheckDuty{self: self, rechecking: slices.Concat(nodes[:j], nodes[j+1:]), sharing: nodes}
				if duty.includes(&b) {
					got = append(got, self)
					shares[self]++
				}
			}

			if len(got) != 1 || origin != "gone" && got[0] != origin {
				t.Fatalf("%v recheck %s of %s, want one node, and the origin if it is alive", got, b.Prefix, origin)
			}
		}
	}
	if len(shares) != len(nodes) {
		t.Errorf("rechecks by node = %v, want some on each node", shares)
	}
}
