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

// This file counts blocks by group. There may be a million blocks, so a group is a number until the end.

// A grouping counts blocks by group.
type grouping interface {
	block(b *block.Blocked, drops uint64)
	sums() tally                                   // of all blocks, after the last one
	ofSender(a netip.Addr) (group uint64, ok bool) // is called after sums
	describe(group uint64) control.Group
}

// groupSums are the figures of a group.
type groupSums struct {
	blocks, known uint32
	drops         uint64
}

func (s *groupSums) add(o groupSums) {
	s.blocks, s.known, s.drops = s.blocks+o.blocks, s.known+o.known, s.drops+o.drops
}

// tally has the sums of all groups.
type tally map[uint64]groupSums

func (t tally) add(group uint64, more groupSums) {
	s := t[group]
	s.add(more)
	t[group] = s
}

// sums is for groupings that have their tally from the beginning.
func (t tally) sums() tally { return t }

// largest returns the groups, the largest first.
func (t tally) largest(by grouping, order string, limit int) control.Groups {
	g := control.Groups{Groups: []control.Group{}}
	groups := make([]uint64, 0, len(t))
	for group, s := range t {
		groups = append(groups, group)
		g.Blocks, g.Drops = g.Blocks+int(s.blocks), g.Drops+s.drops
	}
	slices.SortFunc(groups, func(a, b uint64) int {
		x, y := t[a], t[b]
		first := 0
		switch order {
		case "drops":
			first = cmp.Compare(y.drops, x.drops)
		case "senders":
			first = cmp.Compare(y.known, x.known)
		}
		return cmp.Or(first, cmp.Compare(y.blocks, x.blocks), cmp.Compare(y.drops, x.drops), cmp.Compare(a, b))
	})
	if limit > 0 && len(groups) > limit {
		g.LeftOut, groups = len(groups)-limit, groups[:limit]
	}
	for _, group := range groups {
		s, row := t[group], by.describe(group)
		row.Blocks, row.Drops, row.Known, row.Share = int(s.blocks), s.drops, int(s.known), float64(s.blocks)/float64(g.Blocks)
		g.Groups = append(g.Groups, row)
	}
	return g
}

// byCause groups by cause. A known sender belongs to the cause for which it is blocked.
type byCause struct {
	tally
	decide func(netip.Addr) block.Decision
}

func (g byCause) block(b *block.Blocked, drops uint64) {
	g.add(uint64(b.Cause), groupSums{blocks: 1, drops: drops})
}

func (g byCause) ofSender(a netip.Addr) (uint64, bool) {
	d := g.decide(a)
	if !d.Drop || d.By == nil {
		return 0, false
	}
	return uint64(d.By.Cause), true
}

func (byCause) describe(group uint64) control.Group { return control.Group{Cause: block.Cause(group)} }

// byAS groups by AS.
type byAS struct {
	tally
	of    *geoip.Reader
	names map[uint64]string
}

func (g byAS) group(a netip.Addr) uint64 {
	n := g.of.Of(a)
	if _, named := g.names[uint64(n.AS)]; !named {
		g.names[uint64(n.AS)] = n.Name
	}
	return uint64(n.AS)
}

func (g byAS) block(b *block.Blocked, drops uint64) {
	g.add(g.group(b.Prefix.Addr()), groupSums{blocks: 1, drops: drops})
}

func (g byAS) ofSender(a netip.Addr) (group uint64, ok bool) { return g.group(a), true }

func (g byAS) describe(group uint64) control.Group {
	return control.Group{Owner: control.Owner{AS: uint32(group), Name: g.names[group]}}
}

// byCountry groups by country.
type byCountry struct {
	tally
	of *geoip.Reader
}

func (g byCountry) group(a netip.Addr) uint64 {
	if c := g.of.Of(a).Country; c != "" {
		return uint64(c[0])<<8 | uint64(c[1])
	}
	return 0
}

func (g byCountry) block(b *block.Blocked, drops uint64) {
	g.add(g.group(b.Prefix.Addr()), groupSums{blocks: 1, drops: drops})
}

func (g byCountry) ofSender(a netip.Addr) (group uint64, ok bool) { return g.group(a), true }

func (g byCountry) describe(group uint64) control.Group {
	if group == 0 {
		return control.Group{}
	}
	return control.Group{Owner: control.Owner{Country: string([]byte{byte(group >> 8), byte(group)})}}
}

// byNet groups by network: IPv4 /24 and /16, IPv6 /48. Wider blocks are groups of their own. It sorts the blocks, because a map of a
// million networks takes three times as long.
type byNet struct {
	blocks  []netBlock
	groups  tally
	of      *geoip.Reader
	lengths [49]bool        // of the groups
	broken  map[uint64]bool // /16s of which some /24s are groups of their own
}

type netBlock struct{ group, drops uint64 }

// ownGroup is how many blocks make a /24 a group of its own. One with fewer is a part of a large network.
const ownGroup = 8

// netGroup is a network as a number: a mark for IPv6, its length, and its first 48 bits.
func netGroup(a netip.Addr, bits int) uint64 {
	p, _ := a.Prefix(bits)
	if a.Is4() {
		b := p.Addr().As4()
		return uint64(bits)<<48 | uint64(binary.BigEndian.Uint32(b[:]))
	}
	b := p.Addr().As16()
	return 1<<63 | uint64(bits)<<48 | binary.BigEndian.Uint64(b[:])>>16
}

func netOf(group uint64) netip.Prefix {
	bits := int(group >> 48 & 0xff)
	if group>>63 == 0 {
		return netip.PrefixFrom(netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(group)))), bits)
	}
	var b [16]byte
	binary.BigEndian.PutUint64(b[:], group<<16)
	return netip.PrefixFrom(netip.AddrFrom16(b), bits)
}

func longest(a netip.Addr) int {
	if a.Is4() {
		return 24
	}
	return 48
}

func (g *byNet) block(b *block.Blocked, drops uint64) {
	bits := min(longest(b.Prefix.Addr()), b.Prefix.Bits())
	g.blocks = append(g.blocks, netBlock{netGroup(b.Prefix.Addr(), bits), drops})
}

// sums makes the groups. Those /24s of a /16 that have few blocks are one group, unless there is only one of them.
func (g *byNet) sums() tally {
	slices.SortFunc(g.blocks, func(a, b netBlock) int { return cmp.Compare(a.group, b.group) })
	var wide, few, last uint64 // the /16 at hand, how many /24s of it have few blocks, and the last of these
	var rest groupSums
	finish := func() {
		switch few {
		case 0:
		case 1:
			g.note(last, rest)
		default:
			g.note(wide, rest)
		}
		few, rest = 0, groupSums{}
	}
	for i := 0; i < len(g.blocks); {
		group, s := g.blocks[i].group, groupSums{}
		for ; i < len(g.blocks) && g.blocks[i].group == group; i++ {
			s.add(groupSums{blocks: 1, drops: g.blocks[i].drops})
		}
		if group>>48 != 24 {
			g.note(group, s)
			continue
		}
		if around := 16<<48 | group&0xffff0000; around != wide {
			finish()
			wide = around
		}
		if s.blocks >= ownGroup {
			g.broken[wide] = true
			g.note(group, s)
			continue
		}
		few, last = few+1, group
		rest.add(s)
	}
	finish()
	g.blocks = nil
	return g.groups
}

func (g *byNet) note(group uint64, s groupSums) {
	g.lengths[group>>48&0xff] = true
	g.groups.add(group, s)
}

// ofSender returns the narrowest group around an address.
func (g *byNet) ofSender(a netip.Addr) (uint64, bool) {
	for bits := longest(a); bits > 0; bits-- {
		if !g.lengths[bits] {
			continue
		}
		group := netGroup(a, bits)
		if _, ok := g.groups[group]; ok {
			return group, true
		}
	}
	return 0, false
}

func (g *byNet) describe(group uint64) control.Group {
	p := netOf(group)
	return control.Group{Network: p, Rest: g.broken[group], Owner: control.Owner(g.of.Of(p.Addr()))}
}
