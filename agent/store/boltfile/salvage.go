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
	snapshots, err := readSnapshots(f.File)
	if err != nil {
		return 0, nil, err
	}

	db, err := create()
	if err != nil {
		return 0, nil, err
	}
	defer db.Close()

	out := salvageWriter{db: db, sequences: map[string]uint64{}}
	gaps, err := f.copyRecords(snapshots, &out)
	if err != nil {
		return 0, nil, err
	}

	if err := out.flush(); err != nil {
		return 0, nil, err
	}
	if err := db.Sync(); err != nil {
		return 0, nil, err
	}

	for _, gap := range gaps {
		incomplete = append(incomplete, gap.bucket)
	}
	return out.copiedCount, incomplete, nil
}

// copyRecords passes the readable records to out, and returns the key ranges that the newest snapshot lacks.
func (f File) copyRecords(snapshots []snapshot, out *salvageWriter) (gaps []keyRange, err error) {
	wholeFile := keyRange{}
	if len(snapshots) == 0 {
		return []keyRange{wholeFile}, nil
	}

	newest, isFreelistIntact, err := f.copySnapshot(snapshots[0], out)
	if err != nil {
		return nil, err
	}
	gaps = newest.unreadableRanges

	// Fill the gaps from unreachable pages, and then from the previous snapshot.
	out.ranges = gaps
	if isFreelistIntact { // otherwise a free page with stale records could be mistaken for an unreachable one
		allAssigned := newest.visitOrphans()
		if !allAssigned {
			gaps = append(gaps, wholeFile)
		}
	}
	if len(gaps) > 0 && len(snapshots) > 1 {
		out.ranges = gaps
		_, _, err = f.copySnapshot(snapshots[1], out)
	}
	return gaps, err
}

// copySnapshot passes the records that are reachable from the root of a snapshot to out.
func (f File) copySnapshot(snap snapshot, out *salvageWriter) (w *pageWalker, isFreelistIntact bool, err error) {
	w, err = newPageWalker(f, snap)
	if err != nil {
		return nil, false, err
	}
	w.onBucket = out.addBucket
	w.onRecord = out.addRecord

	isFreelistIntact = w.excludeFreePages()
	w.visitSubtree(w.root, keyRange{}, 0)
	return w, isFreelistIntact, nil
}

// excludeFreePages marks the free pages as visited, so that a corrupt page pointer cannot lead to stale data. It
// returns false if the freelist itself is corrupt.
func (w *pageWalker) excludeFreePages() bool {
	ids, err := w.readFreelist()
	isInvalid := func(id uint64) bool { return !w.isDataPage(id) }
	if err != nil || !slices.IsSorted(ids) || slices.ContainsFunc(ids, isInvalid) {
		return false
	}

	for _, id := range ids {
		w.visited[id] = true
		w.firstPages[id] = true
	}
	return true
}

// visitOrphans visits the leaf pages that are in use but unreachable because a page above them is corrupt. A page does
// not name its bucket, so it is assigned to the first unreadable range that contains its keys. visitOrphans reports
// whether each page had such a range.
func (w *pageWalker) visitOrphans() (allAssigned bool) {
	gaps := w.unreadableRanges
	allAssigned = true
	for id := uint64(firstDataPage); id < w.highWater; id++ {
		if w.visited[id] {
			continue
		}

		page, err := w.readPage(id, 0)
		if err != nil || pageFlags(page) != leafPage {
			continue
		}
		count := elementCount(page)
		const isLeaf = true
		first, hasFirst := elementAt(page, 0, isLeaf)
		last, hasLast := elementAt(page, count-1, isLeaf)
		if count == 0 || !hasFirst || !hasLast {
			continue
		}

		i := slices.IndexFunc(gaps, func(gap keyRange) bool {
			return gap.bucket != "" && gap.contains(first.key) && gap.contains(last.key)
		})
		if i < 0 {
			allAssigned = false
			continue
		}
		w.visitElements(page, keyRange{bucket: gaps[i].bucket}, 0)
	}
	return allAssigned
}

// salvageWriter writes salvaged records to the new file in batches.
type salvageWriter struct {
	db          *bolt.DB
	ranges      []keyRange        // key ranges to copy; nil means all
	sequences   map[string]uint64 // highest sequence number found, by bucket
	pending     []salvagedRecord
	copiedCount int
	err         error // errors of the flushes that addRecord has started
}

type salvagedRecord struct {
	bucket string
	k, v   []byte
}

func (w *salvageWriter) addBucket(bucket string, sequence uint64) {
	w.sequences[bucket] = max(w.sequences[bucket], sequence)
}

// addRecord queues a record for writing if it lies in one of w.ranges.
func (w *salvageWriter) addRecord(bucket string, k, v []byte) {
	isInRange := func(r keyRange) bool {
		if r.bucket == "" { // the whole file
			return true
		}
		return r.bucket == bucket && r.contains(k)
	}
	if w.ranges != nil && !slices.ContainsFunc(w.ranges, isInRange) {
		return
	}

	w.pending = append(w.pending, salvagedRecord{bucket, slices.Clone(k), slices.Clone(v)})
	if len(w.pending) >= salvageBatchSize {
		w.err = errors.Join(w.err, w.flush())
	}
}

// flush writes the pending records. If two records have the same key, the first one wins, because the newest snapshot
// is salvaged first.
func (w *salvageWriter) flush() error {
	err := w.db.Update(func(tx *bolt.Tx) error {
		for name, sequence := range w.sequences {
			b, err := tx.CreateBucketIfNotExists([]byte(name))
			if err != nil {
				return err
			}
			if err := b.SetSequence(max(sequence, b.Sequence())); err != nil {
				return err
			}
		}

		for _, r := range w.pending {
			b, err := tx.CreateBucketIfNotExists([]byte(r.bucket))
			if err != nil {
				return err
			}
			b.FillPercent = 0.95 // most records arrive in key order, so the pages need little room for insertions

			if b.Get(r.k) != nil {
				continue
			}
			if err := b.Put(r.k, r.v); err != nil {
				return err
			}
			w.copiedCount++
		}
		return nil
	})
	w.pending = w.pending[:0]
	return errors.Join(w.err, err)
}
