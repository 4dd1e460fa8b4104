package bpf

import "net/netip"

// cidrSet mirrors the contents of the CIDR tables, because an LPM trie supports neither counting nor exact lookups.
type cidrSet struct {
	prefixes      map[netip.Prefix]uint32 // packed expiry and scope of each prefix
	counts        [familyCount]int        // number of prefixes
	countInside64 map[netip.Prefix]int    // for each IPv6 /64, the number of longer prefixes inside it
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
	if isLongerThan64(p) {
		c.countInside64[enclosing64(p)]++
	}
}

// remove deletes a prefix that is in the set.
func (c *cidrSet) remove(p netip.Prefix) {
	delete(c.prefixes, p)
	c.counts[familyOf(p)]--
	if isLongerThan64(p) {
		around := enclosing64(p)
		c.countInside64[around]--
		if c.countInside64[around] == 0 {
			delete(c.countInside64, around)
		}
	}
}
