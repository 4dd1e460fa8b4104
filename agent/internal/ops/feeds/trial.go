package feeds

import (
	"fmt"
	"math"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
)

// Trial is whom a list would hit.
type Trial struct {
	Known   block.Prefixes // senders on it whose mail was accepted lately. They are not blocked
	Senders int            // all senders whose mail was accepted lately
	Allowed string         // an allow by name, such as spf:google.com, that has a whole network on the list
}

// measure is what a new list is compared with, and what somebody agrees to.
type measure struct {
	Prefixes int     `json:"prefixes,omitempty"`
	Share    float64 `json:"share,omitempty"` // of all addresses
	Known    int     `json:"known,omitempty"`
	Allowed  bool    `json:"allowed,omitempty"`
}

func measureOf(list *block.Prefixes, t *Trial) measure {
	return measure{list.Len(), shareOf(list), t.Known.Len(), t.Allowed != ""}
}

// shareOf returns which part of all addresses a list has: of IPv4 or of IPv6, whichever is larger. Of IPv6 all are
// the five /12s that the regional registries got in 2006, and in which most hosts are (IANA, "IPv6 Global Unicast Address Assignments").
func shareOf(list *block.Prefixes) float64 {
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

// From when on a list looks wrong.
const (
	manyKnown = 3   // known senders on it, if they are also
	partKnown = 10  // a tenth of all
	growth    = 2   // times as many prefixes, known senders or addresses as before, or as few prefixes, if these are also
	steady    = 200 // prefixes more or less
	newKnown  = 25  // known senders more
	newShare  = 1.0 / (1 << 13)
	mostShare = 1.0 / (1 << 5) // Spamhaus DROP had a sixth of that in 2015 (spamhaus_drop.netset in firehol/blocklist-ipsets)
)

// objection says why a list must not come into force before somebody agrees. was is the list before, and agreed what somebody agreed to
// since then. It is empty if all is well.
func objection(is measure, t *Trial, was, agreed measure) string {
	known := is.Known > growth*agreed.Known
	if known && is.Known >= manyKnown && is.Known*partKnown >= t.Senders {
		return fmt.Sprintf("it has %d of the %d senders whose mail was accepted lately", is.Known, t.Senders)
	}
	if known && was.Prefixes > 0 && is.Known > growth*was.Known && is.Known > was.Known+newKnown {
		return fmt.Sprintf("it has %d senders whose mail was accepted lately, and the one before had %d", is.Known, was.Known)
	}
	if is.Allowed && !agreed.Allowed {
		return "it has a whole network of " + t.Allowed + ", which is allowed"
	}
	if is.Share > growth*agreed.Share {
		if is.Share > mostShare {
			return fmt.Sprintf("it has %.0f%% of all addresses", 100*is.Share)
		}
		if was.Prefixes > 0 && is.Share > growth*was.Share && is.Share > was.Share+newShare {
			return fmt.Sprintf("it has %.0f times as many addresses as the one before", is.Share/was.Share)
		}
	}
	before := was.Prefixes
	if agreed.Prefixes > 0 {
		before = agreed.Prefixes
	}
	if n := is.Prefixes; before > 0 && (n > growth*before && n > before+steady || growth*n < before && n+steady < before) {
		return fmt.Sprintf("it has %d prefixes, and the one before had %d", n, before)
	}
	return ""
}
