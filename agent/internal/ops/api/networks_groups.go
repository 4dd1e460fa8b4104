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
	totals() groupTotals                                // returns the counters of all groups; call it after the last addBlock
	groupOfSender(a netip.Addr) (group uint64, ok bool) // returns the group of a known sender; call it after totals
	describe(group uint64) control.Group
}

// groupCounts holds the counters of one group.
type groupCounts struct {
	blocks, knownSenders uint32
	drops                uint64
}

func (s *groupCounts) add(o groupCounts) {
	s.blocks = s.blocks + o.blocks
	s.knownSenders = s.knownSenders + o.knownSenders
	s.drops = s.drops + o.drops
}

// groupTotals maps each group key to its counters.
type groupTotals map[uint64]groupCounts

func (t groupTotals) add(group uint64, more groupCounts) {
	s := t[group]
	s.add(more)
	t[group] = s
}

// totals returns t. Types that embed a groupTotals inherit this method, which the blockGrouper interface requires.
func (t groupTotals) totals() groupTotals { return t }

// topGroups returns up to limit groups, sorted in descending order by drops, known senders or blocks, as selected by
// the order parameter.
func (t groupTotals) topGroups(by blockGrouper, order string, limit int) control.Groups {
	g := control.Groups{Groups: []control.Group{}}
	groups := make([]uint64, 0, len(t))
	for group, s := range t {
		groups = append(groups, group)
		g.Blocks = g.Blocks + int(s.blocks)
		g.Drops = g.Drops + s.drops
	}
	slices.SortFunc(groups, func(a, b uint64) int {
		x, y := t[a], t[b]
		first := 0
		switch order {
		case "drops":
			first = cmp.Compare(y.drops, x.drops)
		case "senders":
			first = cmp.Compare(y.knownSenders, x.knownSenders)
		}
		return cmp.Or(first, cmp.Compare(y.blocks, x.blocks), cmp.Compare(y.drops, x.drops), cmp.Compare(a, b))
	})
	if limit > 0 && len(groups) > limit {
		g.LeftOut = len(groups) - limit
		groups = groups[:limit]
	}
	for _, group := range groups {
		s := t[group]
		row := by.describe(group)
		row.Blocks, row.Drops, row.Known, row.Share = int(s.blocks), s.drops, int(s.knownSenders), float64(s.blocks)/float64(g.Blocks)
		g.Groups = append(g.Groups, row)
	}
	return g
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
	n := g.geo.Lookup(a)
	owner := control.Owner{Country: n.Country}
	switch {
	case !g.byCountry:
		key = uint64(n.AS)
		owner = control.Owner{AS: n.AS, Name: n.Name}
	case n.Country != "":
		key = uint64(n.Country[0])<<8 | uint64(n.Country[1])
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
	bits := int(group >> 48 & 0xff)
	if group>>63 == 0 {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(group)))), bits)
	}
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], group<<16)
	return netip.PrefixFrom(netip.AddrFrom16(b), bits)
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
	// The variable "wide" is the current /16. The variable "few" counts its /24s with fewer than minBlocksPerSlash24
	// blocks, and "last" is the most recent of those /24s.
	var wide, few, last uint64
	var rest groupCounts
	finish := func() {
		switch few {
		case 0:
		case 1:
			g.addToGroup(last, rest)
		default:
			g.addToGroup(wide, rest)
		}
		few = 0
		rest = groupCounts{}
	}
	for i := 0; i < len(g.blocks); {
		group := g.blocks[i].group
		s := groupCounts{}
		for ; i < len(g.blocks) && g.blocks[i].group == group; i++ {
			s.add(groupCounts{blocks: 1, drops: g.blocks[i].drops})
		}
		if group>>48 != 24 {
			g.addToGroup(group, s)
			continue
		}
		if around := 16<<48 | group&0xffff0000; around != wide {
			finish()
			wide = around
		}
		if s.blocks >= minBlocksPerSlash24 {
			g.splitSlash16s[wide] = true
			g.addToGroup(group, s)
			continue
		}
		few = few + 1
		last = group
		rest.add(s)
	}
	finish()
	g.blocks = nil
	return g.groups
}

func (g *networkGrouper) addToGroup(group uint64, s groupCounts) {
	g.prefixLengths[group>>48&0xff] = true
	g.groups.add(group, s)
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
