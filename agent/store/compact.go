package store

import (
	"cmp"
	"context"
	"fmt"
	"hash/maphash"
	"net/netip"
	"unique"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
)

// This file removes obsolete records from the state file.
//
// Block entries are only ever appended. If 192.0.2.1 is blocked for an hour, and the block is then extended to a day,
// the file has two records of the same entry. The first is superseded at once, and the second expires after the day.

// compactBatchSize is the number of records per compaction transaction, which bounds how long other writers wait.
const compactBatchSize = 5000

// maxKeysPerPass is the number of distinct block entry keys that Compact holds in memory at once, at about 100 bytes
// each.
const maxKeysPerPass = 1 << 18

// isCompactionDue reports whether there may be as many obsolete records as live ones, and enough to be worth the work.
func (s *Store) isCompactionDue(liveEntries int) bool {
	const minObsolete = 10_000
	return s.entryRecords.Load() >= int64(2*liveEntries+minObsolete)
}

// Compact removes obsolete records in small transactions, so that commits can run in between. In order, it removes:
//
//   - Block entries replaced by a committed entry with the same creating node, prefix and kind. A newer entry that
//     exists only in memory does not count, because it may never reach the disk.
//   - Expired entries for which inTable returns false.
//   - The evidence of prefixes for which keepEvidence returns false.
//
// liveEntries is the number of entries in the block table. If ctx is done, the rest is left for the next call.
func (s *Store) Compact(
	ctx context.Context, liveEntries int, inTable func(*block.Entry) bool, keepEvidence func(netip.Prefix) bool,
) (removed int, err error) {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()
	countAtStart := s.entryRecords.Load()

	partitions := uint64(max(countAtStart, 0))/s.maxCompactKeys + 1
	superseded, err := s.removeSuperseded(ctx, partitions)
	if err != nil {
		return 0, err
	}

	// Remove expired records last, when only the newest record of each key remains. Otherwise a crash right after
	// removing an expired record could resurrect an older one.
	now := s.now()
	expired, err := s.removeIf(ctx, bucketEntries, func(_, v []byte) bool {
		var e block.Entry
		if e.UnmarshalBinary(v) != nil {
			return true
		}
		hasExpired := !e.Until.IsZero() && !e.Until.After(now)
		return hasExpired && !inTable(&e)
	})
	if err != nil {
		return 0, err
	}

	evidence, err := s.removeIf(ctx, bucketEvidence, func(k, _ []byte) bool {
		prefix, err := netip.ParsePrefix(string(k))
		return err != nil || !keepEvidence(prefix)
	})
	if err != nil {
		return 0, err
	}

	// What remains are the live entries, and the records that were committed during the compaction.
	s.entryRecords.Add(int64(liveEntries) - countAtStart)
	return superseded + expired + evidence, nil
}

// removeSuperseded removes all but the newest record of each block entry. It processes the keys in the given number of
// hash partitions, so that memory use does not grow with the file.
func (s *Store) removeSuperseded(ctx context.Context, partitions uint64) (removed int, err error) {
	seed := maphash.MakeSeed()
	for partition := range partitions {
		// Find the newest version of each entry in this partition.
		newest := map[entryKey]recordVersion{}
		err := s.view(func(tx *bolt.Tx) error {
			visitRecords(tx, bucketEntries, func(k, v []byte) {
				key, version, ok := decodeVersion(k, v)
				inPartition := ok && maphash.Comparable(seed, key.prefix)%partitions == partition
				if inPartition && newest[key].before(version) {
					newest[key] = version
				}
			})
			return nil
		})
		if err != nil {
			return removed, fmt.Errorf("cannot compact state file %s: %w", s.path, err)
		}

		// A record committed after the scan above is at least as new as any version that the scan found, so it is not
		// deleted here. Keys outside the partition are not in the map, so their records are kept too.
		n, err := s.removeIf(ctx, bucketEntries, func(k, v []byte) bool {
			key, version, ok := decodeVersion(k, v)
			return !ok || version.before(newest[key])
		})
		removed += n
		if err != nil {
			return removed, err
		}
	}
	return removed, nil
}

// removeIf deletes the obsolete records of a bucket, and returns their number.
func (s *Store) removeIf(
	ctx context.Context, bucket []byte, isObsolete func(k, v []byte) bool,
) (removed int, err error) {
	removed, err = s.rewrite(bucket, bolt.DefaultFillPercent, func(k, v []byte, changes map[string][]byte) error {
		if isObsolete(k, v) {
			changes[string(k)] = nil
		}
		return ctx.Err()
	})
	if err != nil {
		return removed, fmt.Errorf("cannot compact state file %s: %w", s.path, err)
	}
	return removed, nil
}

// decodeVersion identifies the block entry in a record of the entries bucket. ok is false if it cannot be decoded.
func decodeVersion(k, v []byte) (key entryKey, version recordVersion, ok bool) {
	var e block.Entry
	if e.UnmarshalBinary(v) != nil {
		return key, version, false
	}
	return entryKeyOf(&e), recordVersion{e.Stamp, e.Epoch, e.Seq, keySeq(k)}, true
}

// An entryKey is equal for the records that are versions of the same block entry.
type entryKey struct {
	origin     unique.Handle[string] // the node that created the entry
	prefix     netip.Prefix
	kind       block.Kind
	automatic  bool
	unshared   bool                  // the entry is not replicated to peers; see block.Options.Unshared
	listNumber uint16                // number of the DNSBL that caused the block; see block.Entry.List
	target     unique.Handle[string] // for a command that withdraws all of one node's entries, that node

	// An unblock that the blocked sender has triggered applies only to one class of blocks, so each class has its own
	// entry; see block.Entry.IsLift.
	liftCause block.Cause
	liftScope block.Scope
}

func entryKeyOf(e *block.Entry) entryKey {
	isReplicated := e.Seq != 0
	k := entryKey{
		origin:     unique.Make(e.Origin),
		prefix:     e.Prefix,
		kind:       e.Kind,
		automatic:  e.Automatic(),
		unshared:   !isReplicated && e.Cause != block.Feed,
		listNumber: e.List,
		target:     unique.Make(e.Target),
	}
	if e.IsLift() {
		k.liftCause = e.Cause
		k.liftScope = e.Scope
	}
	return k
}

// recordVersion determines which of several stored versions of the same block entry is the newest. The first three
// fields are those of block.Entry.
type recordVersion struct {
	timestamp block.Stamp
	epoch     uint64
	seq       uint64
	position  uint64 // sequence number in the bucket; breaks the tie when a manual change is written twice
}

func (a recordVersion) before(b recordVersion) bool {
	return cmp.Or(
		cmp.Compare(a.timestamp, b.timestamp),
		cmp.Compare(a.epoch, b.epoch),
		cmp.Compare(a.seq, b.seq),
		cmp.Compare(a.position, b.position),
	) < 0
}
