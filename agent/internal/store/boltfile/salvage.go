package boltfile

import (
	"errors"
	"slices"

	bolt "go.etcd.io/bbolt"
)

// salvageBatchSize is the number of salvaged records that are written per transaction.
const salvageBatchSize = 20_000

// Salvage copies all readable records of a damaged file to the database that create returns, and closes that database.
// For key ranges that cannot be read, it searches the pages that are no longer reachable from the root, and the
// database as of the previous transaction, which bbolt has not overwritten yet.
//
// It returns the number of copied records, and the bucket of each key range that may be incomplete. An empty name
// stands for any bucket.
func (f File) Salvage(create func() (*bolt.DB, error)) (copied int, incomplete []string, err error) {
	states, err := readSnapshots(f.File)
	if err != nil {
		return 0, nil, err
	}

	db, err := create()
	if err != nil {
		return 0, nil, err
	}
	defer db.Close()

	c := salvageWriter{db: db, sequences: map[string]uint64{}}
	var gaps []keyRange
	if len(states) == 0 {
		gaps = []keyRange{{}}
	}
	for i, t := range states[:min(2, len(states))] {
		w, err := newPageWalker(f, t)
		if err != nil {
			return 0, nil, err
		}
		w.onBucket = c.addBucket
		w.onRecord = c.addRecord
		if i > 0 {
			c.ranges = gaps
		}
		whole := w.excludeFreePages()
		w.visitSubtree(nil, w.root, keyRange{}, 0)
		if i == 0 {
			gaps = w.unreadableRanges
			c.ranges = gaps
			if whole && !w.visitOrphans() {
				gaps = append(gaps, keyRange{})
			}
			if len(gaps) == 0 {
				break // no records are missing
			}
		}
	}

	if err := c.flush(); err != nil {
		return 0, nil, err
	}
	if err := db.Sync(); err != nil {
		return 0, nil, err
	}

	for _, g := range gaps {
		incomplete = append(incomplete, g.bucket)
	}
	return c.copiedCount, incomplete, nil
}

// excludeFreePages marks the free pages as visited, so that a corrupt page pointer cannot lead to stale data. It
// returns false if the freelist itself is corrupt.
func (w *pageWalker) excludeFreePages() bool {
	ids, err := w.readFreelist()
	if err != nil || !slices.IsSorted(ids) || len(ids) > 0 && (ids[0] < 2 || ids[len(ids)-1] >= w.highWater) {
		return false
	}
	for _, id := range ids {
		w.visited.add(id)
		w.firstPages.add(id)
	}
	return true
}

// visitOrphans visits the leaf pages that are in use but unreachable because a page above them is corrupt. Each page is
// assigned to the first unreadable range that contains its keys. visitOrphans reports whether each had such a range.
func (w *pageWalker) visitOrphans() (allAssigned bool) {
	gaps := w.unreadableRanges
	allAssigned = true
	for id := uint64(2); id < w.highWater; id++ {
		if w.visited.has(id) {
			continue
		}
		p, err := w.readPage(id, 0)
		if err != nil || nativeEndian.Uint16(p[8:]) != leafPage {
			continue
		}
		n := int(nativeEndian.Uint16(p[10:]))
		first, ok := elementAt(p, 0, true)
		last, ok2 := elementAt(p, n-1, true)
		if n == 0 || !ok || !ok2 {
			continue
		}
		i := slices.IndexFunc(gaps, func(g keyRange) bool {
			return g.bucket != "" && g.contains(first.key) && g.contains(last.key)
		})
		if i < 0 {
			allAssigned = false
			continue
		}
		w.visitElements(&gaps[i].bucket, p, keyRange{bucket: gaps[i].bucket}, 0)
	}
	return allAssigned
}

// salvageWriter writes salvaged records to the new file in batches.
type salvageWriter struct {
	db          *bolt.DB
	ranges      []keyRange // key ranges to copy; nil means all
	sequences   map[string]uint64
	pending     []salvagedRecord
	copiedCount int
	err         error
}

type salvagedRecord struct {
	bucket string
	k, v   []byte
}

func (c *salvageWriter) addBucket(bucket string, sequence uint64) {
	c.sequences[bucket] = max(c.sequences[bucket], sequence)
}

func (c *salvageWriter) addRecord(bucket string, k, v []byte) {
	if c.ranges != nil && !slices.ContainsFunc(c.ranges, func(g keyRange) bool { return g.bucket == "" || g.bucket == bucket && g.contains(k) }) {
		return
	}
	c.pending = append(c.pending, salvagedRecord{bucket, slices.Clone(k), slices.Clone(v)})
	if len(c.pending) >= salvageBatchSize {
		c.err = errors.Join(c.err, c.flush())
	}
}

// flush writes the pending records. If two records have the same key, the first one wins, because the newest snapshot
// is salvaged first.
func (c *salvageWriter) flush() error {
	err := c.db.Update(func(tx *bolt.Tx) error {
		for name, n := range c.sequences {
			b, err := tx.CreateBucketIfNotExists([]byte(name))
			if err != nil {
				return err
			}
			if err := b.SetSequence(max(n, b.Sequence())); err != nil {
				return err
			}
		}
		for _, r := range c.pending {
			b, err := tx.CreateBucketIfNotExists([]byte(r.bucket))
			if err != nil {
				return err
			}
			b.FillPercent = 0.95
			if b.Get(r.k) != nil {
				continue
			}
			if err := b.Put(r.k, r.v); err != nil {
				return err
			}
			c.copiedCount++
		}
		return nil
	})
	c.pending = c.pending[:0]
	return errors.Join(c.err, err)
}
