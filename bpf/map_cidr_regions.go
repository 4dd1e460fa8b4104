package bpf

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"sync/atomic"
	"unsafe"
)

// cidrRegionsMap is the map that holds the variable cidr_index of c/maps.h.
const cidrRegionsMap = ".bss"

// cidrRegions is the content of cidrRegionsMap: a cidrHeader and, for each address family, the bitmap and the bytes of
// classes of the CIDR index.
type cidrRegions []uint64

type cidrHeader struct {
	seeds        shieldSeeds
	lines, shift uint32
	handovers    uint64
}

// These are the numbers of address or hash bits that select a region, and the first word of each part. They
// match c/maps.h.
const (
	minBitmapBits, maxBitmapBits = 17, 21
	classesBits                  = 18

	bitmapV4Start  = 8
	classesV4Start = bitmapV4Start + 1<<maxBitmapBits/32
	bitmapV6Start  = classesV4Start + 1<<classesBits/8
	classesV6Start = bitmapV6Start + 1<<maxBitmapBits/32
	regionsEnd     = classesV6Start + 1<<classesBits/8
)

// These masks select REGION_HAS_CIDR and REGION_HAS_EXACT of all regions in a word of a bitmap.
const hasCIDRBits, hasExactBits = 0x5555555555555555, 0xaaaaaaaaaaaaaaaa

func (r cidrRegions) header() *cidrHeader { return (*cidrHeader)(unsafe.Pointer(&r[0])) }

// forEachRegionRange calls f for each range of regions that p overlaps, if a region has the given number of bits. n is
// a power of two, and first is a multiple of it.
func forEachRegionRange(p netip.Prefix, regionBits int, f func(first, n int)) {
	a := p.Addr().As16()
	switch {
	case p.Addr().Is4():
		region := binary.BigEndian.Uint32(a[12:]) >> (32 - regionBits)
		f(int(region), 1<<max(0, regionBits-p.Bits()))
	case p.Bits() < 16: // marking all regions is quicker than hashing each /29
		f(0, 1<<regionBits)
	default:
		for i := range uint32(1) << max(0, 29-p.Bits()) {
			region := regionV6(binary.BigEndian.Uint32(a[:])+i<<3) >> (32 - regionBits)
			f(int(region), 1)
		}
	}
}

// regionV6 is region_v6 of c/cidr_index.h, for the upper 32 bits of an address.
func regionV6(upper uint32) uint32 { return upper >> 3 * 0x9e3779b1 }

// addClass adds the bit of a class to the regions that p overlaps.
func (r cidrRegions) addClass(p netip.Prefix, class uint8) {
	start := families[familyOf(p)].classesStart
	forEachRegionRange(p, classesBits, func(first, n int) {
		r.fill(start, 8*first, 8*n, 0x0101010101010101*uint64(class))
	})
}

// setBits sets REGION_HAS_CIDR for the regions that p overlaps.
func (r cidrRegions) setBits(p netip.Prefix) {
	start := families[familyOf(p)].bitmapStart
	forEachRegionRange(p, 32-int(r.header().shift), func(first, n int) { r.fill(start, 2*first, 2*n, hasCIDRBits) })
}

// fill ORs a repeated pattern into n bits, from the bit with index first, of the part that begins at word start.
func (r cidrRegions) fill(start, first, n int, pattern uint64) {
	if n < 64 {
		pattern &= (1<<n - 1) << (first % 64)
	}
	for i := start + first/64; i <= start+(first+n-1)/64; i++ {
		if r[i]&pattern != pattern {
			atomic.OrUint64(&r[i], pattern)
		}
	}
}

// withoutCIDRs returns a copy of r that has no marks of CIDR entries.
func (r cidrRegions) withoutCIDRs() cidrRegions {
	fresh := make(cidrRegions, len(r))
	*fresh.header() = *r.header()
	for family := range familyCount {
		to := fresh.exactRegions(family).bitmap
		for i, w := range r.exactRegions(family).bitmap {
			to[i] = w & hasExactBits
		}
	}
	return fresh
}

// exactRegions is the bitmap of one address family, as an exactTable uses it to mark the regions of its entries. The
// zero value ignores changes.
type exactRegions struct {
	bitmap []uint64
	shift  uint32
	family addrFamily
}

func (r cidrRegions) exactRegions(family addrFamily) exactRegions {
	shift := r.header().shift
	words := 1 << (32 - shift) / 32 // a word holds 32 regions
	return exactRegions{bitmap: r[families[family].bitmapStart:][:words], shift: shift, family: family}
}

// locate returns the word and the bit for the region of a key of the exactTable.
func (e exactRegions) locate(key uint64) (word uint32, bit uint64) {
	region := bits.ReverseBytes32(uint32(key))
	if e.family == familyV6 {
		region = regionV6(region)
	}
	n := region >> e.shift
	return n / 32, 2 << (n % 32 * 2)
}

func (e exactRegions) mark(key uint64) {
	if i, bit := e.locate(key); e.bitmap != nil && e.bitmap[i]&bit == 0 {
		atomic.StoreUint64(&e.bitmap[i], e.bitmap[i]|bit)
	}
}

// rebuild marks exactly the regions of the entries of t. The BPF programs may read the bitmap concurrently, because the
// marks that are still needed stay set throughout.
func (e exactRegions) rebuild(t *exactTable) {
	if e.bitmap == nil {
		return
	}

	fresh := make([]uint64, len(e.bitmap))
	t.forEach(func(_, _ int, key uint64, _ uint32) {
		i, bit := e.locate(key)
		fresh[i] |= bit
	})

	for i, w := range fresh {
		atomic.StoreUint64(&e.bitmap[i], e.bitmap[i]&hasCIDRBits|w)
	}
}
