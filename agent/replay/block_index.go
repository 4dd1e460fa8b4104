package replay

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
)

// This file indexes the blocks of a replay by prefix. Unlike the engine's block table, the index keeps blocks that have
// ended, because the report lists them too.

// indexBlock adds a block to the index that coveringBlocks searches. An earlier block of the same prefix remains
// reachable as b.previous.
func (r *replay) indexBlock(b *simulatedBlock) {
	if i, ok := r.latestBlocks.Get(b.Prefix); ok {
		b.previous = r.indexedBlocks[i]
	}
	r.latestBlocks.Put(b.Prefix, uint32(len(r.indexedBlocks)))
	r.indexedBlocks = append(r.indexedBlocks, b)
	r.recentBlock = b
}

// coveringBlocks returns the blocks whose prefix contains an address, narrowest first. For each prefix it returns the
// latest block, even if that has expired. The slice is valid until the next call, because this runs for each event.
func (r *replay) coveringBlocks(a netip.Addr) []*simulatedBlock {
	if !r.latestBlocks.Contains(a) { // the common case
		return nil
	}

	r.coveringBuf = r.coveringBuf[:0]
	for _, i := range r.latestBlocks.Supernets(netip.PrefixFrom(a, a.BitLen())) {
		r.coveringBuf = append(r.coveringBuf, r.indexedBlocks[i])
	}
	return r.coveringBuf
}

// sourcePrefix returns the prefix that counts as one client with the address a.
func (r *replay) sourcePrefix(a netip.Addr) netip.Prefix {
	return block.SourceOf(a, r.cfg.Block.IPv6Prefix)
}
