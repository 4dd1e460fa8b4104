package block

import (
	"net/netip"
	"slices"
	"time"
)

// The table remembers the blocks that it has recently removed, so that `why` can tell when one has expired. They are
// not stored.
const (
	maxExpiredBlocks      = 10_000
	expiredBlockRetention = 7 * 24 * 60 * 60 // in seconds
)

type expiredBlock struct {
	key   prefixKey
	until uint32
}

// LastExpiry returns when the last block that covered p expired, or the zero time if the table remembers none. A block
// that was cancelled or is ignored on this node does not count.
func (t *Table) LastExpiry(p netip.Prefix, now time.Time) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()

	stored := slices.Clone(t.records.coveringRecords(newPrefixKey(p))) // expiredAmong reuses the slice
	last := uint32(noExpiry)
	for _, blocks := range [...][]expiredBlock{t.expired, t.expiredAmong(stored, ceilUnix32(now))} {
		for _, b := range blocks {
			if outer := b.key.prefix(); outer.Bits() <= p.Bits() && outer.Contains(p.Addr()) {
				last = max(last, b.until)
			}
		}
	}
	return fromUnix32(last)
}

// expiredAmong returns those records that are blocks, and have been active until their expiry.
func (t *Table) expiredAmong(ids []uint32, nowUnix uint32) (blocks []expiredBlock) {
	for _, id := range ids {
		rec := t.records.at(id)
		if rec.kind == Block && rec.isExpired(nowUnix) && t.decider.isActiveBlock(id, rec.until-1) {
			blocks = append(blocks, expiredBlock{rec.key(), rec.until})
		}
	}
	return blocks
}

// rememberExpired is called by each sweep, with the records that it is about to remove.
func (t *Table) rememberExpired(ids []uint32, nowUnix uint32) {
	t.expired = append(t.expired, t.expiredAmong(ids[:min(len(ids), maxExpiredBlocks)], nowUnix)...)

	isOld := func(b expiredBlock) bool { return b.until+expiredBlockRetention <= nowUnix }
	excess := max(0, len(t.expired)-maxExpiredBlocks)
	t.expired = slices.DeleteFunc(t.expired[excess:], isOld)
	if len(t.expired) > 0 {
		t.store.nextSweep.schedule(t.expired[0].until + expiredBlockRetention)
	}
}
