package feeds

import (
	"fmt"
	"math"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
)

// Impact describes the legitimate senders that a list covers.
type Impact struct {
	KnownSenders block.Prefixes // listed senders with recently accepted mail; they are exempt
	TotalSenders int            // number of all senders with recently accepted mail
	AllowRule    string         // an allowlist rule, such as spf:google.com, with a whole network on the list
}

// listStats summarizes a list. It is used to compare versions and to record what an operator approved.
type listStats struct {
	Prefixes          int     `json:"prefixes,omitempty"`
	AddressShare      float64 `json:"share,omitempty"` // fraction of the address space
	KnownSenders      int     `json:"known,omitempty"`
	CoversAllowlisted bool    `json:"allowed,omitempty"`
}

func computeListStats(list *block.Prefixes, t *Impact) listStats {
	return listStats{list.Len(), addressShare(list), t.KnownSenders.Len(), t.AllowRule != ""}
}

// addressShare returns the fraction of the IPv4 or IPv6 address space that a list covers, whichever is larger. The IPv6
// space is taken to be the five /12s that the regional registries received in 2006, which contain most hosts (IANA,
// "IPv6 Global Unicast Address Assignments").
func addressShare(list *block.Prefixes) float64 {
	var v4, v6 float64
	list.Each(func(p netip.Prefix) bool {
		if p.Addr().Is4() {
			v4 += math.Ldexp(1, -p.Bits())
		} else {
			v6 += math.Ldexp(1, 12-p.Bits()) / 5
		}
		return true
	})
	return max(v4, v6)
}

// These thresholds decide whether a list is suspicious and needs approval.
const (
	minKnownSenders     = 3   // a list is suspicious if it has this many known senders and a large share of them
	knownSendersDivisor = 10  // a large share of the known senders is one tenth
	maxGrowthFactor     = 2   // tolerated growth of prefixes, known senders or addresses, and shrinkage of prefixes
	maxPrefixDelta      = 200 // a change by up to this many prefixes is always tolerated
	maxNewKnownSenders  = 25  // an increase by up to this many known senders does not count as growth
	maxShareIncrease    = 1.0 / (1 << 13)
	// maxAddressShare is six times the share that Spamhaus DROP had in 2015 (spamhaus_drop.netset in
	// firehol/blocklist-ipsets).
	maxAddressShare = 1.0 / (1 << 5)
)

// approvalReason returns why a list needs an operator's approval, or "" if it does not. previous describes the active
// list, and approved the list that an operator last approved.
func approvalReason(current listStats, t *Impact, previous, approved listStats) string {
	known := current.KnownSenders > maxGrowthFactor*approved.KnownSenders
	if known && current.KnownSenders >= minKnownSenders && current.KnownSenders*knownSendersDivisor >= t.TotalSenders {
		return fmt.Sprintf("it has %d of the %d senders whose mail was accepted lately", current.KnownSenders, t.TotalSenders)
	}
	if known && previous.Prefixes > 0 && current.KnownSenders > maxGrowthFactor*previous.KnownSenders && current.KnownSenders > previous.KnownSenders+maxNewKnownSenders {
		return fmt.Sprintf("it has %d senders whose mail was accepted lately, and the one before had %d", current.KnownSenders, previous.KnownSenders)
	}
	if current.CoversAllowlisted && !approved.CoversAllowlisted {
		return "it has a whole network of " + t.AllowRule + ", which is allowed"
	}
	if current.AddressShare > maxGrowthFactor*approved.AddressShare {
		if current.AddressShare > maxAddressShare {
			return fmt.Sprintf("it has %.0f%% of all addresses", 100*current.AddressShare)
		}
		if previous.Prefixes > 0 && current.AddressShare > maxGrowthFactor*previous.AddressShare && current.AddressShare > previous.AddressShare+maxShareIncrease {
			return fmt.Sprintf("it has %.0f times as many addresses as the one before", current.AddressShare/previous.AddressShare)
		}
	}
	before := previous.Prefixes
	if approved.Prefixes > 0 {
		before = approved.Prefixes
	}
	if n := current.Prefixes; before > 0 && (n > maxGrowthFactor*before && n > before+maxPrefixDelta || maxGrowthFactor*n < before && n+maxPrefixDelta < before) {
		return fmt.Sprintf("it has %d prefixes, and the one before had %d", n, before)
	}
	return ""
}
