package api

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/geoip"
)

// This file aggregates blocks by group. There may be a million blocks, so groups are represented as integers until the
// result is built.

// A blockGrouper assigns blocks and known senders to groups, such as networks or countries, and counts the blocks.
type blockGrouper interface {
	addBlock(b *block.Blocked, drops uint64)
	// totals returns the counters of all groups. Call it after the last addBlock.
	totals() groupTotals
	// groupOfSender returns the group of a known sender. Call it after totals.
	groupOfSender(a netip.Addr) (group uint64, ok bool)
	describe(group uint64) control.Group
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

// groupTotals maps each group key to its counters.
type groupTotals map[uint64]groupCounts

func (t groupTotals) add(group uint64, more groupCounts) {
	counts := t[group]
	counts.add(more)
	t[group] = counts
}

// totals returns t. Types that embed a groupTotals inherit this method, which the blockGrouper interface requires.
func (t groupTotals) totals() groupTotals { return t }

// topGroups returns up to limit groups, sorted in descending order by drops, known senders or blocks, as selected by
// the order parameter.
func (t groupTotals) topGroups(by blockGrouper, order string, limit int) control.Groups {
	result := control.Groups{Groups: []control.Group{}}
	groups := make([]uint64, 0, len(t))
	for group, counts := range t {
		groups = append(groups, group)
		result.Blocks += int(counts.blocks)
		result.Drops += counts.drops
	}

	slices.SortFunc(groups, func(a, b uint64) int {
		return cmp.Or(compareCounts(t[b], t[a], order), cmp.Compare(a, b))
	})
	if limit > 0 && len(groups) > limit {
		result.LeftOut = len(groups) - limit
		groups = groups[:limit]
	}

	for _, group := range groups {
		counts := t[group]
		row := by.describe(group)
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
	groupTotals
	decide func(netip.Addr) block.Decision
}

func (g causeGrouper) addBlock(b *block.Blocked, drops uint64) {
	g.add(uint64(b.Cause), groupCounts{blocks: 1, drops: drops})
}

func (g causeGrouper) groupOfSender(a netip.Addr) (uint64, bool) {
	d := g.decide(a)
	if !d.Drop || d.By == nil {
		return 0, false
	}
	return uint64(d.By.Cause), true
}

func (causeGrouper) describe(group uint64) control.Group {
	return control.Group{Cause: block.Cause(group)}
}

// ownerGrouper groups blocks by autonomous system or by country.
type ownerGrouper struct {
	groupTotals
	geo       *geoip.Reader
	byCountry bool
	owners    map[uint64]control.Owner // description of each group
}

func (g ownerGrouper) groupKey(a netip.Addr) (key uint64) {
	record := g.geo.Lookup(a)
	owner := control.Owner{Country: record.Country}
	switch {
	case !g.byCountry:
		key = uint64(record.AS)
		owner = control.Owner{AS: record.AS, Name: record.Name}
	case record.Country != "":
		key = uint64(record.Country[0])<<8 | uint64(record.Country[1])
	}

	if _, ok := g.owners[key]; !ok {
		g.owners[key] = owner
	}
	return key
}

func (g ownerGrouper) addBlock(b *block.Blocked, drops uint64) {
	g.add(g.groupKey(b.Prefix.Addr()), groupCounts{blocks: 1, drops: drops})
}

func (g ownerGrouper) groupOfSender(a netip.Addr) (group uint64, ok bool) { return g.groupKey(a), true }

func (g ownerGrouper) describe(group uint64) control.Group {
	return control.Group{Owner: g.owners[group]}
}

// networkGrouper groups blocks by network: /24 or /16 for IPv4, and /48 for IPv6. A wider block forms its own group.
// Blocks are grouped by sorting, because building a map of a million networks takes three times as long.
type networkGrouper struct {
	blocks        []groupedBlock
	groups        groupTotals
	geo           *geoip.Reader
	prefixLengths [49]bool        // prefix lengths that occur among the groups
	splitSlash16s map[uint64]bool // /16s in which some /24s form separate groups
}

type groupedBlock struct{ group, drops uint64 }

// minBlocksPerSlash24 is the number of blocks at which a /24 forms its own group. A /24 with fewer counts toward its
// /16.
const minBlocksPerSlash24 = 8

// encodeNetworkKey packs a network into an integer: an IPv6 flag, the prefix length, and up to 48 address bits.
func encodeNetworkKey(a netip.Addr, bits int) uint64 {
	p, _ := a.Prefix(bits)
	if a.Is4() {
		b := p.Addr().As4()
		return uint64(bits)<<48 | uint64(binary.BigEndian.Uint32(b[:]))
	}
	b := p.Addr().As16()
	return 1<<63 | uint64(bits)<<48 | binary.BigEndian.Uint64(b[:])>>16
}

func decodeNetworkKey(group uint64) netip.Prefix {
	bits := networkKeyBits(group)
	if group>>63 == 0 {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], uint32(group))
		return netip.PrefixFrom(netip.AddrFrom4(b), bits)
	}

	var b [16]byte
	binary.BigEndian.PutUint64(b[:], group<<16)
	return netip.PrefixFrom(netip.AddrFrom16(b), bits)
}

// networkKeyBits returns the prefix length of the network that key represents.
func networkKeyBits(key uint64) int { return int(key >> 48 & 0xff) }

// enclosingSlash16 returns the key of the /16 that contains a network, if that network is an IPv4 /24.
func enclosingSlash16(key uint64) (slash16 uint64, ok bool) {
	return 16<<48 | key&0xffff0000, key>>48 == 24
}

func maxGroupBits(a netip.Addr) int {
	if a.Is4() {
		return 24
	}
	return 48
}

func (g *networkGrouper) addBlock(b *block.Blocked, drops uint64) {
	bits := min(maxGroupBits(b.Prefix.Addr()), b.Prefix.Bits())
	g.blocks = append(g.blocks, groupedBlock{encodeNetworkKey(b.Prefix.Addr(), bits), drops})
}

// totals builds the groups. Within each /16, the /24s with fewer than minBlocksPerSlash24 blocks are merged into one
// group for the /16. If there is only one such /24, it keeps its own group.
func (g *networkGrouper) totals() groupTotals {
	slices.SortFunc(g.blocks, func(a, b groupedBlock) int { return cmp.Compare(a.group, b.group) })

	// The sorted /24s of a /16 are adjacent. sparse collects those that have fewer than minBlocksPerSlash24 blocks.
	var sparse sparseSlash24s
	for i := 0; i < len(g.blocks); {
		group := g.blocks[i].group
		var counts groupCounts
		for ; i < len(g.blocks) && g.blocks[i].group == group; i++ {
			counts.add(groupCounts{blocks: 1, drops: g.blocks[i].drops})
		}

		slash16, isSlash24 := enclosingSlash16(group)
		switch {
		case !isSlash24:
			g.addToGroup(group, counts)
		case counts.blocks >= minBlocksPerSlash24:
			g.splitSlash16s[slash16] = true
			g.addToGroup(group, counts)
		case slash16 == sparse.slash16:
			sparse.group = slash16
			sparse.counts.add(counts)
		default:
			g.addToGroup(sparse.group, sparse.counts)
			sparse = sparseSlash24s{slash16: slash16, group: group, counts: counts}
		}
	}
	g.addToGroup(sparse.group, sparse.counts)

	g.blocks = nil
	return g.groups
}

// sparseSlash24s holds the /24s of one /16 that have too few blocks for a group each.
type sparseSlash24s struct {
	slash16 uint64
	group   uint64 // the /24 if there is only one, and otherwise the /16
	counts  groupCounts
}

func (g *networkGrouper) addToGroup(group uint64, counts groupCounts) {
	if counts.blocks == 0 {
		return
	}
	g.prefixLengths[networkKeyBits(group)] = true
	g.groups.add(group, counts)
}

// groupOfSender returns the most specific group that contains the address.
func (g *networkGrouper) groupOfSender(a netip.Addr) (uint64, bool) {
	for bits := maxGroupBits(a); bits > 0; bits-- {
		if !g.prefixLengths[bits] {
			continue
		}
		group := encodeNetworkKey(a, bits)
		if _, ok := g.groups[group]; ok {
			return group, true
		}
	}
	return 0, false
}

func (g *networkGrouper) describe(group uint64) control.Group {
	p := decodeNetworkKey(group)
	return control.Group{Network: p, Rest: g.splitSlash16s[group], Owner: control.Owner(g.geo.Lookup(p.Addr()))}
}
