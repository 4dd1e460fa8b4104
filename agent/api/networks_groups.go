package api

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/geoip"
)

// This file counts blocks by cause, autonomous system (AS), country or network, for `mxshieldctl list --by`. It also
// counts the known senders in each group, which are the clients whose mail was accepted here recently.

// A groupKey identifies a group. Each blockGrouper has its own encoding. Keys are integers because there may be a
// million groups, of which only the few in the result need a description.
type groupKey uint64

// A blockGrouper assigns blocks and known senders to groups, and counts the blocks. Call addBlock for each block, then
// finish once, and then the other methods.
type blockGrouper interface {
	addBlock(b block.Blocked, drops uint64)
	finish() groupTotals
	groupOfSender(netip.Addr) (group groupKey, ok bool)
	describe(groupKey) control.Group
}

// groupCounts holds the counters of one group.
type groupCounts struct {
	blocks, knownSenders uint32
	drops                uint64
}

func (c *groupCounts) add(more groupCounts) {
	c.blocks += more.blocks
	c.knownSenders += more.knownSenders
	c.drops += more.drops
}

// groupTotals holds the counters of all groups.
type groupTotals map[groupKey]groupCounts

func (t groupTotals) add(group groupKey, more groupCounts) {
	counts := t[group]
	counts.add(more)
	t[group] = counts
}

// topGroups returns up to limit groups, sorted in descending order by drops, known senders or blocks, as selected by
// the order parameter.
func (t groupTotals) topGroups(grouper blockGrouper, order string, limit int) control.Groups {
	result := control.Groups{Groups: []control.Group{}}
	groups := make([]groupKey, 0, len(t))
	for group, counts := range t {
		groups = append(groups, group)
		result.Blocks += int(counts.blocks)
		result.Drops += counts.drops
	}

	slices.SortFunc(groups, func(a, b groupKey) int {
		return cmp.Or(compareCounts(t[b], t[a], order), cmp.Compare(a, b))
	})
	if limit > 0 && len(groups) > limit {
		result.LeftOut = len(groups) - limit
		groups = groups[:limit]
	}

	for _, group := range groups {
		counts := t[group]
		row := grouper.describe(group)
		row.Blocks = int(counts.blocks)
		row.Drops = counts.drops
		row.Known = int(counts.knownSenders)
		row.Share = float64(counts.blocks) / float64(result.Blocks)
		result.Groups = append(result.Groups, row)
	}
	return result
}

// compareCounts compares two groups by the counter that order names, then by blocks, and then by drops.
func compareCounts(a, b groupCounts, order string) int {
	first := 0
	switch order {
	case "drops":
		first = cmp.Compare(a.drops, b.drops)
	case "senders":
		first = cmp.Compare(a.knownSenders, b.knownSenders)
	}
	return cmp.Or(first, cmp.Compare(a.blocks, b.blocks), cmp.Compare(a.drops, b.drops))
}

// causeGrouper groups blocks by cause. A known sender counts toward the cause of the block that affects it.
type causeGrouper struct {
	groups groupTotals
	decide func(netip.Addr) block.Decision
}

func (g causeGrouper) addBlock(b block.Blocked, drops uint64) {
	g.groups.add(groupKey(b.Cause), groupCounts{blocks: 1, drops: drops})
}

func (g causeGrouper) finish() groupTotals { return g.groups }

func (g causeGrouper) groupOfSender(addr netip.Addr) (groupKey, bool) {
	decision := g.decide(addr)
	if !decision.Drop || decision.By == nil {
		return 0, false
	}
	return groupKey(decision.By.Cause), true
}

func (causeGrouper) describe(group groupKey) control.Group {
	return control.Group{Cause: block.Cause(group)}
}

// ownerGrouper groups blocks by AS or by country. The key is the AS number or the two letters of the country code, and
// 0 if the database has no data.
type ownerGrouper struct {
	groups    groupTotals
	geo       *geoip.Reader
	byCountry bool
	owners    map[groupKey]control.Owner // description of each group
}

// lookup returns the group of an address, and the description of that group.
func (g ownerGrouper) lookup(addr netip.Addr) (groupKey, control.Owner) {
	record := g.geo.Lookup(addr)
	if !g.byCountry {
		return groupKey(record.AS), control.Owner{AS: record.AS, Name: record.Name}
	}

	var group groupKey
	if code := record.Country; code != "" {
		group = groupKey(code[0])<<8 | groupKey(code[1])
	}
	return group, control.Owner{Country: record.Country}
}

func (g ownerGrouper) addBlock(b block.Blocked, drops uint64) {
	group, owner := g.lookup(b.Prefix.Addr())
	if _, ok := g.owners[group]; !ok {
		g.owners[group] = owner
	}
	g.groups.add(group, groupCounts{blocks: 1, drops: drops})
}

func (g ownerGrouper) finish() groupTotals { return g.groups }

func (g ownerGrouper) groupOfSender(addr netip.Addr) (groupKey, bool) {
	group, _ := g.lookup(addr)
	return group, true
}

func (g ownerGrouper) describe(group groupKey) control.Group {
	return control.Group{Owner: g.owners[group]}
}

// networkGrouper groups blocks by network: /24 for IPv4, and /48 for IPv6. A wider block forms its own group, and /24s
// with few blocks are combined into their /16.
//
// It counts the blocks by sorting them, because building a map of a million networks takes three times as long.
type networkGrouper struct {
	geo    *geoip.Reader
	blocks []groupedBlock

	// These are filled in by finish.
	groups        groupTotals
	prefixLengths [maxGroupBits6 + 1]bool // prefix lengths that occur among the groups
	splitSlash16s map[groupKey]bool       // /16s in which some /24s have enough blocks for their own groups
}

// groupedBlock is a block, reduced to its network and its number of dropped packets.
type groupedBlock struct {
	group groupKey
	drops uint64
}

// sparseSlash24s holds the /24s of one /16 that have too few blocks for a group each.
type sparseSlash24s struct {
	slash16 groupKey
	group   groupKey // the /24 if there is only one, and otherwise the /16
	counts  groupCounts
}

const (
	maxGroupBits4 = 24
	maxGroupBits6 = 48

	minBlocksPerSlash24 = 8 // a /24 with fewer blocks is sparse
)

func maxGroupBits(addr netip.Addr) int {
	if addr.Is4() {
		return maxGroupBits4
	}
	return maxGroupBits6
}

func (g *networkGrouper) addBlock(b block.Blocked, drops uint64) {
	addr := b.Prefix.Addr()
	group := encodeNetwork(addr, min(maxGroupBits(addr), b.Prefix.Bits()))
	g.blocks = append(g.blocks, groupedBlock{group: group, drops: drops})
}

// finish builds the groups. It replaces the sparse /24s of each /16 by one group for the /16. If a /16 has only one
// sparse /24, that keeps its own group.
func (g *networkGrouper) finish() groupTotals {
	// Sorting makes the blocks of a network adjacent, and also the /24s of a /16.
	slices.SortFunc(g.blocks, func(a, b groupedBlock) int { return cmp.Compare(a.group, b.group) })

	var sparse sparseSlash24s // of the current /16
	for len(g.blocks) > 0 {
		// Take all blocks of the next network.
		group := g.blocks[0].group
		var counts groupCounts
		for len(g.blocks) > 0 && g.blocks[0].group == group {
			counts.add(groupCounts{blocks: 1, drops: g.blocks[0].drops})
			g.blocks = g.blocks[1:]
		}

		network := decodeNetwork(group)
		isSlash24 := network.Addr().Is4() && network.Bits() == maxGroupBits4
		slash16 := encodeNetwork(network.Addr(), 16)
		switch {
		case !isSlash24:
			g.addToGroup(group, counts)
		case counts.blocks >= minBlocksPerSlash24:
			g.splitSlash16s[slash16] = true
			g.addToGroup(group, counts)
		case slash16 == sparse.slash16: // a further sparse /24 of the current /16
			sparse.group = slash16
			sparse.counts.add(counts)
		default: // the first sparse /24 of the next /16, so those of the previous /16 are complete
			g.addToGroup(sparse.group, sparse.counts)
			sparse = sparseSlash24s{slash16: slash16, group: group, counts: counts}
		}
	}
	g.addToGroup(sparse.group, sparse.counts) // those of the last /16

	g.blocks = nil
	return g.groups
}

// addToGroup adds counts to a group, unless they contain no blocks.
func (g *networkGrouper) addToGroup(group groupKey, counts groupCounts) {
	if counts.blocks == 0 {
		return
	}
	g.prefixLengths[decodeNetwork(group).Bits()] = true
	g.groups.add(group, counts)
}

// groupOfSender returns the most specific group that contains the address.
func (g *networkGrouper) groupOfSender(addr netip.Addr) (groupKey, bool) {
	for bits := maxGroupBits(addr); bits > 0; bits-- {
		if !g.prefixLengths[bits] {
			continue
		}
		group := encodeNetwork(addr, bits)
		if _, ok := g.groups[group]; ok {
			return group, true
		}
	}
	return 0, false
}

func (g *networkGrouper) describe(group groupKey) control.Group {
	network := decodeNetwork(group)
	owner := control.Owner(g.geo.Lookup(network.Addr()))
	return control.Group{Network: network, Rest: g.splitSlash16s[group], Owner: owner}
}

// The key of a network consists of eight bytes, most significant first:
//
//	1 for IPv6, 0 for IPv4 | prefix length | first six bytes of the address, padded with zeros

// encodeNetwork returns the key of the network of the given length that contains addr.
func encodeNetwork(addr netip.Addr, bits int) groupKey {
	network, _ := addr.Prefix(bits)
	var family byte
	if addr.Is6() {
		family = 1
	}

	key := [8]byte{family, byte(bits)}
	copy(key[2:], network.Addr().AsSlice())
	return groupKey(binary.BigEndian.Uint64(key[:]))
}

// decodeNetwork is the inverse of encodeNetwork.
func decodeNetwork(group groupKey) netip.Prefix {
	var key [2 + 16]byte // has room for a whole IPv6 address
	binary.BigEndian.PutUint64(key[:], uint64(group))
	isIPv6 := key[0] == 1
	bits := int(key[1])
	addr := key[2:]

	if isIPv6 {
		return netip.PrefixFrom(netip.AddrFrom16([16]byte(addr)), bits)
	}
	return netip.PrefixFrom(netip.AddrFrom4([4]byte(addr)), bits)
}
