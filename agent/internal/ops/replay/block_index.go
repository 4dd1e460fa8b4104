package replay

import (
	"encoding/binary"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
)

// indexBlock adds a block to the index that coveringBlocks searches.
func (r *replay) indexBlock(b *simulatedBlock) {
	b.previous = r.blockByPrefix[b.Prefix]
	r.blockByPrefix[b.Prefix] = b
	r.hasNetworkBlock = r.hasNetworkBlock || b.isNetwork
	r.lastLookup.addr = netip.Addr{}
	r.recentBlock = b
	a := b.Prefix.Addr()
	hosts := 1
	if a.Is4() {
		hosts = 1 << (32 - b.Prefix.Bits()) // at most 256 addresses, because the widest IPv4 block is a /24
	}
	for range hosts {
		r.blockFilter.add(a)
		a = a.Next()
	}
}

// narrowestBlock returns the narrowest block that covers an address, or nil.
func (r *replay) narrowestBlock(a netip.Addr) *simulatedBlock {
	if list := r.coveringBlocks(a); len(list) > 0 {
		return list[0]
	}
	return nil
}

// coveringBlocks returns the blocks whose prefix contains the address a, narrowest first. For each prefix it returns
// the latest block, even if that has expired. The slice is valid until the next call.
func (r *replay) coveringBlocks(a netip.Addr) []*simulatedBlock {
	if !r.blockFilter.mayContain(a) {
		return nil
	}
	if a == r.lastLookup.addr {
		return r.lastLookup.blocks
	}
	r.lastLookup.addr, r.lastLookup.blocks = a, r.lastLookup.blocks[:0]
	widths := []int{128, 64, 56, 48}
	if a.Is4() {
		widths = []int{32, 24}
		if !r.hasNetworkBlock {
			widths = widths[:1]
		}
	}
	for _, bits := range widths {
		if p, _ := a.Prefix(bits); r.blockByPrefix[p] != nil {
			r.lastLookup.blocks = append(r.lastLookup.blocks, r.blockByPrefix[p])
		}
	}
	return r.lastLookup.blocks
}

// An addrFilter is a Bloom filter with one hash function, which holds IPv4 addresses and IPv6 /48s.
type addrFilter [1 << 18 / 64]uint64

func (f *addrFilter) add(a netip.Addr) {
	x := addrFilterHash(a)
	f[x/64] |= 1 << (x % 64)
}

func (f *addrFilter) mayContain(a netip.Addr) bool {
	x := addrFilterHash(a)
	return f[x/64]>>(x%64)&1 == 1
}

func addrFilterHash(a netip.Addr) uint64 {
	b := a.As16()
	x := binary.BigEndian.Uint64(b[:]) >> 16
	if a.Is4() {
		x = uint64(binary.BigEndian.Uint32(b[12:]))
	}
	return x * 0x9e3779b97f4a7c15 >> (64 - 18)
}

func (r *replay) sourcePrefix(a netip.Addr) netip.Prefix {
	return block.SourceOf(a, r.cfg.Block.IPv6Prefix)
}
