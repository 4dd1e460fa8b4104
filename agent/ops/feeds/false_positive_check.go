package feeds

import (
	"cmp"
	"fmt"
	"math"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file protects against a bad update of a feed, such as a truncated download or a list that includes a large mail
// provider by mistake. A new list is held for an operator's approval if it
//
//   - lists many known senders, which are clients whose mail was recently accepted,
//   - covers a whole network of a provider on the allowlist,
//   - covers a large share of all IP addresses, or many more than before, or
//   - has many more or many fewer prefixes than before.
//
// An approval also covers similar later versions, so that the operator is not asked again at each download.

// Impact describes the legitimate senders that appear on a blocklist.
type Impact struct {
	// KnownSenders holds the listed addresses from which mail was recently accepted. The blocklist is not enforced
	// against them.
	KnownSenders block.Prefixes
	TotalSenders int // number of senders with recently accepted mail, listed or not
	// AllowRule names an allowlist rule, such as spf:google.com, if the list covers one of that rule's networks
	// entirely.
	AllowRule string
}

// listStats summarizes a list. It is used to compare versions and to record what an operator approved.
type listStats struct {
	Prefixes          int     `json:"prefixes,omitempty"`
	AddressShare      float64 `json:"share,omitempty"` // fraction of the address space
	KnownSenders      int     `json:"known,omitempty"`
	CoversAllowlisted bool    `json:"allowed,omitempty"`
}

func computeListStats(list *block.Prefixes, impact *Impact) listStats {
	return listStats{
		Prefixes:          list.Len(),
		AddressShare:      addressShare(list),
		KnownSenders:      impact.KnownSenders.Len(),
		CoversAllowlisted: impact.AllowRule != "",
	}
}

// addressShare returns the fraction of the IPv4 or IPv6 address space that a list covers, whichever is larger. For
// IPv6, the space counted is the five /12 networks that the regional registries received in 2006, because they contain
// most hosts (IANA, "IPv6 Global Unicast Address Assignments").
func addressShare(list *block.Prefixes) float64 {
	const ipv6NetworkBits, ipv6Networks = 12, 5

	var v4, v6 float64
	for p := range list.Each {
		if p.Addr().Is4() {
			v4 += math.Ldexp(1, -p.Bits()) // a /8 is 2^-8 of the space
		} else {
			v6 += math.Ldexp(1, ipv6NetworkBits-p.Bits()) / ipv6Networks
		}
	}
	return max(v4, v6)
}

// These thresholds decide whether a list is suspicious and needs approval.
const (
	// A blocklist is suspicious if it contains at least 3 known senders, and these are at least a tenth of all known
	// senders.
	minKnownSenders     = 3
	knownSendersDivisor = 10

	// maxGrowthFactor is the factor by which a list's number of prefixes, known senders or addresses may grow without
	// approval. The number of prefixes may also shrink by this factor.
	maxGrowthFactor               = 2
	toleratedPrefixDelta          = 200 // a list may always grow or shrink by this many prefixes
	toleratedNewKnownSenders      = 25  // a list may always gain this many known senders
	toleratedAddressShareIncrease = 1.0 / (1 << 13)

	// maxAddressShare is the fraction of the address space that a list may cover without approval. It is six times what
	// Spamhaus DROP covered in 2015 (spamhaus_drop.netset in firehol/blocklist-ipsets).
	maxAddressShare = 1.0 / (1 << 5)
)

// approvalReason returns why a new list needs an operator's approval, or "" if it does not. It compares the list with
// the active list (previous) and with the list that an operator last approved (approved).
func approvalReason(current listStats, impact *Impact, previous, approved listStats) string {
	hasPrevious := previous.Prefixes > 0

	if known := current.KnownSenders; known > maxGrowthFactor*approved.KnownSenders {
		if known >= minKnownSenders && known*knownSendersDivisor >= impact.TotalSenders {
			return fmt.Sprintf("it lists %d of the %d senders whose mail was recently accepted",
				known, impact.TotalSenders)
		}
		if hasPrevious && isMuchLarger(known, previous.KnownSenders, toleratedNewKnownSenders) {
			return fmt.Sprintf("it lists %d senders whose mail was recently accepted, up from %d",
				known, previous.KnownSenders)
		}
	}

	if current.CoversAllowlisted && !approved.CoversAllowlisted {
		return "it covers an entire network of the allowlist entry " + impact.AllowRule
	}

	if share := current.AddressShare; share > maxGrowthFactor*approved.AddressShare {
		if share > maxAddressShare {
			return fmt.Sprintf("it covers %.0f%% of the IP address space", 100*share)
		}
		if hasPrevious && isMuchLarger(share, previous.AddressShare, toleratedAddressShareIncrease) {
			return fmt.Sprintf("it covers %.0f times as many IP addresses as the previous list",
				share/previous.AddressShare)
		}
	}

	// approved.Prefixes is set only between an approval and the activation of that list.
	before := cmp.Or(approved.Prefixes, previous.Prefixes)
	hasGrown := isMuchLarger(current.Prefixes, before, toleratedPrefixDelta)
	hasShrunk := isMuchLarger(before, current.Prefixes, toleratedPrefixDelta)
	if before > 0 && (hasGrown || hasShrunk) {
		return fmt.Sprintf("it has %s, and the previous list had %d",
			hint.Count(current.Prefixes, "prefix", "prefixes"), before)
	}
	return ""
}

// isMuchLarger reports whether a exceeds b both by more than maxGrowthFactor and by more than the tolerance.
func isMuchLarger[T int | float64](a, b, tolerance T) bool {
	return a > maxGrowthFactor*b && a > b+tolerance
}
