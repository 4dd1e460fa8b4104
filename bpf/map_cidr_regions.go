package bpf

import (
	"encoding/binary"
	"math/bits"
	"net/netip"
	"sync/atomic"
	"unsafe"
)

// Most packets come from sources that are not blocked. The programs rule these out with two small tables, which fit
// into the CPU's cache. Both divide the addresses into regions. An IPv4 region is a range, such as a /18. An IPv6
// region is a hash of the upper 29 bits of the address.
//
//   - The bitmap has two bits per region. The lower one is set if a CIDR entry overlaps the region, and the upper one
//     if the exact-match table has an entry in it.
//   - The table of classes has a byte per region, with a bit for each class (range of prefix lengths) that the region's
//     CIDR entries have. It tells the programs what to search in the CIDR index; see map_cidr_index.go.
//
// A mark that is no longer needed only costs a search, but a missing one lets a blocked source pass. Marks are
// therefore set with each entry, and cleared only occasionally.

// cidrRegionsMap is the map that holds the variable cidr_index of c/maps.h.
const cidrRegionsMap = ".bss"

// cidrRegions is the content of cidrRegionsMap: a cidrHeader and, for each address family, the bitmap and the table of
// classes.
type cidrRegions []uint64

type cidrHeader struct {
	seeds     shieldSeeds // of the hash table of the CIDR index
	lines     uint32      // number of lines in that table at which a search can start
	shift     uint32      // the bitmap has 1 << (32 - shift) regions
	handovers uint64      // see cidrIndex.assignEighths
}

// These constants match c/maps.h.
const (
	// These are the numbers of address or hash bits that select a region. The bitmap grows with the CIDR index.
	minBitmapBits, maxBitmapBits = 17, 21
	classesBits                  = 18

	// These are the indexes at which the parts of cidrRegions start. A word holds 32 regions of a bitmap, or 8 of a
	// table of classes.
	bitmapV4Start  = 8
	classesV4Start = bitmapV4Start + 1<<maxBitmapBits/32
	bitmapV6Start  = classesV4Start + 1<<classesBits/8
	classesV6Start = bitmapV6Start + 1<<maxBitmapBits/32
	regionsEnd     = classesV6Start + 1<<classesBits/8
)

// These masks select the lower and the upper bit of all regions in a word of a bitmap.
const hasCIDRBits, hasExactBits = 0x5555555555555555, 0xaaaaaaaaaaaaaaaa

func (r cidrRegions) header() *cidrHeader { return (*cidrHeader)(unsafe.Pointer(&r[0])) }

// forEachRegionRange calls f for each range of n consecutive regions that p overlaps, in a table with 1<<regionBits
// regions. n is a power of two, and first is a multiple of it.
func forEachRegionRange(p netip.Prefix, regionBits int, f func(first, n int)) {
	a := p.Addr().As16()
	switch {
	case p.Addr().Is4():
		region := binary.BigEndian.Uint32(a[12:]) >> (32 - regionBits)
		f(int(region), 1<<max(0, regionBits-p.Bits()))
	case p.Bits() < 16: // marking all regions is quicker than hashing each /29
		f(0, 1<<regionBits)
	default: // each /29 in p has its own hash
		for i := range uint32(1) << max(0, 29-p.Bits()) {
			region := regionV6(binary.BigEndian.Uint32(a[:])+i<<3) >> (32 - regionBits)
			f(int(region), 1)
		}
	}
}

// regionV6 hashes the /29 of an IPv6 address, given its upper 32 bits. It must match region_v6 in c/cidr_index.h.
func regionV6(upper uint32) uint32 { return upper >> 3 * 0x9e3779b1 }

// addClass adds the bit of a class to the regions that p overlaps.
func (r cidrRegions) addClass(p netip.Prefix, class uint8) {
	start := families[familyOf(p)].classesStart
	forEachRegionRange(p, classesBits, func(first, n int) {
		r.fill(start, 8*first, 8*n, 0x0101010101010101*uint64(class)) // the pattern has class in each byte
	})
}

// markCIDR records in the bitmap that a CIDR entry overlaps the regions of p.
func (r cidrRegions) markCIDR(p netip.Prefix) {
	start := families[familyOf(p)].bitmapStart
	forEachRegionRange(p, 32-int(r.header().shift), func(first, n int) { r.fill(start, 2*first, 2*n, hasCIDRBits) })
}

// fill ORs a repeating pattern into a range of bits, in the part of r that begins at the word partStart. A range of
// fewer than 64 bits must lie within one word, and a longer one must consist of whole words.
func (r cidrRegions) fill(partStart, firstBit, bitCount int, pattern uint64) {
	if bitCount < 64 {
		pattern &= (1<<bitCount - 1) << (firstBit % 64)
	}
	for i := partStart + firstBit/64; i <= partStart+(firstBit+bitCount-1)/64; i++ {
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
		bitmap := fresh.exactRegions(family).bitmap
		for i, word := range r.exactRegions(family).bitmap {
			bitmap[i] = word & hasExactBits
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

// locate returns the index of the word, and the bit in it, that marks the region of a key of the exactTable.
func (e exactRegions) locate(key uint64) (word uint32, bit uint64) {
	region := bits.ReverseBytes32(uint32(key)) // the first 32 bits of the address
	if e.family == familyV6 {
		region = regionV6(region)
	}
	n := region >> e.shift
	return n / 32, 2 << (n % 32 * 2)
}

// mark records that the exactTable has an entry in the region of key.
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

	for i, marks := range fresh {
		atomic.StoreUint64(&e.bitmap[i], e.bitmap[i]&hasCIDRBits|marks)
	}
}
