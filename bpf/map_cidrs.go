package bpf

import "net/netip"

// cidrSet lists the prefixes that are in the kernel's CIDR tables. Those are LPM tries, which can neither count their
// entries nor look up exactly one prefix: they return the longest prefix that matches.
type cidrSet struct {
	prefixes map[netip.Prefix]uint32 // packed expiry and scope of each prefix
	counts   [familyCount]int        // number of prefixes
	// countsByBits holds the number of prefixes of each length.
	countsByBits [familyCount][128 + 1]int
	// countInside64 holds, for each IPv6 /64, the number of longer prefixes inside it. While there are any, the /64
	// itself must be in the trie too; see blockTables.
	countInside64 map[netip.Prefix]int
}

func newCIDRSet() cidrSet {
	return cidrSet{prefixes: map[netip.Prefix]uint32{}, countInside64: map[netip.Prefix]int{}}
}

func (c *cidrSet) has(p netip.Prefix) bool {
	_, ok := c.prefixes[p]
	return ok
}

// put records a prefix with its packed expiry and scope.
func (c *cidrSet) put(p netip.Prefix, word uint32) {
	isNew := !c.has(p)
	c.prefixes[p] = word
	if !isNew {
		return
	}

	c.counts[familyOf(p)]++
	c.countsByBits[familyOf(p)][p.Bits()]++
	if isLongerThan64(p) {
		c.countInside64[enclosing64(p)]++
	}
}

// remove deletes a prefix that is in the set.
func (c *cidrSet) remove(p netip.Prefix) {
	delete(c.prefixes, p)
	c.counts[familyOf(p)]--
	c.countsByBits[familyOf(p)][p.Bits()]--
	if isLongerThan64(p) {
		enclosing := enclosing64(p)
		c.countInside64[enclosing]--
		if c.countInside64[enclosing] == 0 {
			delete(c.countInside64, enclosing)
		}
	}
}
