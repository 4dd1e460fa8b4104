package bpf

import (
	"encoding/binary"
	"math"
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

// These are the numbers of address or hash bits that select a bit or a byte, and the first word of each part. They
// match c/maps.h.
const (
	minBitmapBits, maxBitmapBits = 17, 21
	classesBits                  = 18

	bitmapV4Start  = 8
	classesV4Start = bitmapV4Start + 1<<maxBitmapBits/64
	bitmapV6Start  = classesV4Start + 1<<classesBits/8
	classesV6Start = bitmapV6Start + 1<<maxBitmapBits/64
	regionsEnd     = classesV6Start + 1<<classesBits/8
)

func (r cidrRegions) header() *cidrHeader { return (*cidrHeader)(unsafe.Pointer(&r[0])) }

// forEachRegionRange calls f for each range of regions that p overlaps, if a region has the given number of bits. n is
// a power of two, and first is a multiple of it.
func forEachRegionRange(p netip.Prefix, regionBits int, f func(first, n int)) {
	a := p.Addr().As16()
	switch {
	case p.Addr().Is4():
		f(int(binary.BigEndian.Uint32(a[12:])>>(32-regionBits)), 1<<max(0, regionBits-p.Bits()))
	case p.Bits() < 16: // marking all regions is quicker than hashing each /29
		f(0, 1<<regionBits)
	default:
		for i := range uint32(1) << max(0, 29-p.Bits()) {
			hash := (binary.BigEndian.Uint32(a[:])>>3 + i) * 0x9e3779b1 // see lookup_cidr_index_v6
			f(int(hash>>(32-regionBits)), 1)
		}
	}
}

// addClass adds the bit of a class to the regions that p overlaps.
func (r cidrRegions) addClass(p netip.Prefix, class uint8) {
	start := classesV4Start
	if p.Addr().Is6() {
		start = classesV6Start
	}
	forEachRegionRange(p, classesBits, func(first, n int) { r.fill(start, 8*first, 8*n, 0x0101010101010101*uint64(class)) })
}

// setBits sets the bitmap's bits for the regions that p overlaps.
func (r cidrRegions) setBits(p netip.Prefix) {
	start := bitmapV4Start
	if p.Addr().Is6() {
		start = bitmapV6Start
	}
	forEachRegionRange(p, 32-int(r.header().shift), func(first, n int) { r.fill(start, first, n, math.MaxUint64) })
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
