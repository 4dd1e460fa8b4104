// Package store implements the agent's state file, a bbolt database that holds the entries of the block table, the
// scores of the sources, the log checkpoints, the evidence for blocks, and the audit trail.
//
// Each Commit is one transaction. A log checkpoint is written together with all effects of the lines before it, so no
// line is lost or counted twice after a crash. Only if the disk cannot keep up, some scores are written later than the
// checkpoint. The package stores most values as opaque bytes.
//
// The buckets are:
//
//	meta         version -> "1"; node -> name of the node that wrote the file
//	entries      sequence number (8 bytes, big-endian) -> binary block.Entry
//	balances     source key -> score state of the source (package score)
//	scores       score state in the format of version 0.1.0
//	marks        input ID -> log checkpoint (package stream)
//	evidence     prefix -> JSON
//	audit        sequence number and prefix -> Audit as JSON, for manual changes
//	audit_agent  like audit, for the agent's automatic actions
//	extra        name -> data of other components of the agent
//
// Entries are appended, because random keys would rewrite a page for each block. Compact removes a record once its
// prefix has a newer one. Free pages are reused, and Shrink shrinks a file if more than half of it is free.
package store

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unique"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

var (
	bucketMeta, bucketEntries, bucketScores, bucketCheckpoints = []byte("meta"), []byte("entries"), []byte("scores"), []byte("marks")
	bucketEvidence, bucketExtra, bucketBalances                = []byte("evidence"), []byte("extra"), []byte("balances")

	buckets          = [][]byte{bucketMeta, bucketEntries, bucketScores, bucketCheckpoints, bucketEvidence, bucketExtra, auditBuckets[manualAudit], auditBuckets[automaticAudit]}
	formatVersionKey = []byte("version")
)

const version = "1"

// ErrLocked indicates that another process has the state file open.
var ErrLocked = errors.New("the state file is in use by another process")

// ErrVersion indicates that a newer version of the agent wrote the state file. The file is intact and is left in place.
var ErrVersion = errors.New("unsupported state file version")

// Store is an open state file. It is safe for concurrent use.
type Store struct {
	dbMu            sync.RWMutex // read-locked while db, file or broken is in use
	db              *bolt.DB
	file            *os.File // the locked file that underlies db
	broken          atomic.Bool
	lastPageRelease time.Time // time of the last releasePages call; guarded by commitMu
	path            string
	lossSummary     string
	obsoleteCount   atomic.Int64 // upper bound on the stored block entries replaced since the last Compact

	commitMu       sync.Mutex                // taken with lockCommits
	commitStart    atomic.Pointer[time.Time] // when commitMu was locked; nil while it is unlocked
	auditCounts    [2]int                    // number of records in each audit bucket
	changed        changedKeys               // nil unless the file is being copied; guarded by commitMu
	compactMu      sync.Mutex                // held during a compaction or a copy; taken before commitMu
	maxCompactKeys uint64                    // keys that one pass of Compact holds in memory; tests override it
	now            func() time.Time          // the trusted clock if a Writer owns the Store, or else time.Now
}

// Audit is one record of the audit trail.
type Audit = control.Audit

// LossSummary describes what may be missing after Open has repaired a damaged file.
func (s *Store) LossSummary() string { return s.lossSummary }

// Path returns the path of the state file.
func (s *Store) Path() string { return s.path }

// Size returns the size of the state file in bytes, or 0 on error.
func (s *Store) Size() int64 {
	fi, err := os.Stat(s.path)
	if err != nil {
		return 0
	}
	return fi.Size()
}

// Batch collects the changes for one transaction. The zero value is an empty batch.
type Batch struct {
	Entries      []block.Entry
	ScoreRecords map[string][]byte       // score records by source; a nil value deletes the record
	LegacyScores map[string][]byte       // score records in the format of version 0.1.0; a nil value deletes the record
	Checkpoints  map[string][]byte       // log checkpoints by input ID; a nil value deletes the record
	Evidence     map[netip.Prefix][]byte // evidence by blocked prefix; a nil value deletes the record
	Extra        map[string][]byte       // state of other components, by name; a nil value deletes the record
	Audit        []Audit

	// OmitsScores is set if more scores had changed than fit into the batch.
	OmitsScores bool
	// moreEntries yields the entries that AddEntries has not put into Entries. Only a Writer handles it.
	moreEntries func(limit int) []block.Entry
}

// AddEntries adds the entries that next returns; see block.Table.DrainInParts. If there are many, most stay in their
// compact form until the Writer is about to write them.
func (b *Batch) AddEntries(next func(limit int) []block.Entry) {
	part := next(2 * batchSize)
	b.Entries = append(b.Entries, part...)
	if len(part) >= 2*batchSize {
		b.moreEntries = next
	}
}

// Put adds a component's state to the batch under the given name.
func (b *Batch) Put(name string, v []byte) {
	if b.Extra == nil {
		b.Extra = map[string][]byte{}
	}
	b.Extra[name] = v
}

// Empty reports whether the batch contains no changes.
func (b *Batch) Empty() bool { return countRecords(b) == 0 }

// lockCommits excludes other commits until unlock is called.
func (s *Store) lockCommits() (unlock func()) {
	s.commitMu.Lock()
	now := time.Now()
	s.commitStart.Store(&now)
	return func() {
		s.commitStart.Store(nil)
		s.commitMu.Unlock()
	}
}

// commitDuration returns how long the current commit has been running, or 0 if there is none.
func (s *Store) commitDuration() time.Duration {
	if start := s.commitStart.Load(); start != nil {
		return time.Since(*start)
	}
	return 0
}

// Commit writes the batch in one transaction, which is durable when Commit returns. An empty batch writes nothing.
// Commit returns ErrDamaged if the file was removed or replaced.
func (s *Store) Commit(b *Batch) error {
	defer s.lockCommits()()
	if s.wasReplaced() {
		s.broken.Store(true)
	}
	if b.Empty() {
		return s.withDB(func() error { return nil })
	}
	var auditCounts [2]int
	now := s.now()
	err := s.update(func(tx *bolt.Tx) error {
		entries := tx.Bucket(bucketEntries)
		var buf []byte // shared by many encoded entries; append only, as bbolt keeps references
		for i := range b.Entries {
			if cap(buf)-len(buf) < typicalEntrySize {
				buf = make([]byte, 0, min(len(b.Entries)-i, 1024)*typicalEntrySize)
			}
			v, err := b.Entries[i].AppendBinary(buf[len(buf):])
			if err != nil {
				return err
			}
			if len(v) <= cap(buf)-len(buf) {
				buf = buf[:len(buf)+len(v)]
			}
			if err := appendRecord(entries, v[:len(v):len(v)]); err != nil {
				return err
			}
		}
		evidence := make(map[string][]byte, len(b.Evidence))
		for p, v := range b.Evidence {
			evidence[p.String()] = v
		}
		for _, part := range []struct {
			bucket  []byte
			records map[string][]byte
		}{{bucketBalances, b.ScoreRecords}, {bucketScores, b.LegacyScores}, {bucketCheckpoints, b.Checkpoints}, {bucketExtra, b.Extra}, {bucketEvidence, evidence}} {
			if len(part.records) == 0 {
				continue
			}
			s.changed.add(part.bucket, part.records)
			b, err := tx.CreateBucketIfNotExists(part.bucket) // files of version 0.1.0 have no balances bucket
			if err == nil {
				err = putAll(b, part.records)
			}
			if err != nil {
				return err
			}
		}
		var err error
		auditCounts, err = writeAudit(tx, b.Audit, s.auditCounts, now)
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot write state file %s: %w", s.path, err)
	}
	s.auditCounts = auditCounts
	s.obsoleteCount.Add(int64(len(b.Entries)))
	if now.Sub(s.lastPageRelease).Abs() > pageReleaseInterval || countRecords(b) >= MaxTransactionRecords/2 {
		s.lastPageRelease = now
		s.releasePages()
	}
	return nil
}

// typicalEntrySize is the size in bytes that most encoded entries do not exceed.
const typicalEntrySize = 96

// putAll writes the records in key order. A nil value deletes its key. The order matters because bbolt splits pages
// only at the end of a transaction, and until then each insertion moves all records after it.
func putAll(b *bolt.Bucket, records map[string][]byte) error {
	for _, k := range slices.Sorted(maps.Keys(records)) {
		v := records[k]
		if v == nil {
			if err := b.Delete([]byte(k)); err != nil {
				return err
			}
		} else if err := b.Put([]byte(k), v); err != nil {
			return err
		}
	}
	return nil
}

func seqKey(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func appendRecord(b *bolt.Bucket, v []byte) error {
	b.FillPercent = 0.95 // keys only increase, so pages need no space for insertions
	n, err := b.NextSequence()
	if err != nil {
		return err
	}
	var key [8]byte // Bucket.Put copies the key
	binary.BigEndian.PutUint64(key[:], n)
	return b.Put(key[:], v)
}

// LoadFuncs holds the callbacks to which Load passes the stored records. Byte slices are valid only during the call.
type LoadFuncs struct {
	Entry       func(block.Entry)
	BadEntry    func(error)           // called for an entry that cannot be decoded
	LegacyScore func(key, val []byte) // optional; receives scores in the format of 0.1.0, before all other scores
	ScoreRecord func(key, val []byte) // optional; receives scores in the current format
	Checkpoint  func(id string, mark []byte)
	Extra       func(name string, val []byte)
}

// Load reads the whole file and passes its records to the given callbacks. It passes the newest entries first, so that
// they are retained if the block table cannot hold all entries.
func (s *Store) Load(to LoadFuncs) error {
	return s.view(func(tx *bolt.Tx) error {
		entries := tx.Bucket(bucketEntries).Cursor()
		for k, v := entries.Last(); k != nil; k, v = entries.Prev() {
			s.obsoleteCount.Add(1)
			var e block.Entry
			if err := e.UnmarshalBinary(v); err != nil {
				to.BadEntry(err)
			} else {
				to.Entry(e)
			}
		}
		if err := s.loadScores(tx, to.LegacyScore, to.ScoreRecord); err != nil {
			return err
		}
		if err := tx.Bucket(bucketExtra).ForEach(func(k, v []byte) error { to.Extra(string(k), v); return nil }); err != nil {
			return err
		}
		return tx.Bucket(bucketCheckpoints).ForEach(func(k, v []byte) error {
			to.Checkpoint(string(k), v)
			return nil
		})
	})
}

// loadScores passes the score records to the callbacks that are not nil, those in the format of 0.1.0 first.
func (s *Store) loadScores(tx *bolt.Tx, legacy, current func(key, val []byte)) error {
	defer s.releasePagesIn(tx)
	for _, b := range []struct {
		name []byte
		to   func(k, v []byte)
	}{{bucketScores, legacy}, {bucketBalances, current}} {
		if all := tx.Bucket(b.name); all != nil && b.to != nil {
			if err := all.ForEach(func(k, v []byte) error { b.to(k, v); return nil }); err != nil {
				return err
			}
		}
	}
	return nil
}

// Evidence returns the stored evidence for the prefix, or nil.
func (s *Store) Evidence(p netip.Prefix) ([]byte, error) {
	var v []byte
	err := s.view(func(tx *bolt.Tx) error {
		v = bytes.Clone(tx.Bucket(bucketEvidence).Get([]byte(p.String())))
		return nil
	})
	return v, err
}

// compactBatchSize is the number of records per compaction transaction, which bounds how long other writers wait.
const compactBatchSize = 5000

// maxKeysPerPass is the number of distinct block entry keys that Compact holds in memory at once, at about 100 bytes
// each.
const maxKeysPerPass = 1 << 18

// Compact removes obsolete records in small transactions, so that commits can run in between. In order, it removes:
//
//   - Block entries replaced by a committed entry with the same creating node, prefix and kind. A newer entry that
//     exists only in memory does not count, because it may never reach the disk.
//   - Expired entries for which inTable returns false.
//   - The evidence of prefixes for which keepEvidence returns false.
//
// Compact does nothing until there may be as many obsolete records as live ones.
func (s *Store) Compact(liveEntries int, inTable func(*block.Entry) bool, keepEvidence func(netip.Prefix) bool) (removed int, err error) {
	if s.obsoleteCount.Load() < int64(2*liveEntries+10_000) {
		return 0, nil
	}
	return s.compactNow(liveEntries, inTable, keepEvidence)
}

// compactNow is like Compact, but runs however few records are obsolete.
func (s *Store) compactNow(liveEntries int, inTable func(*block.Entry) bool, keepEvidence func(netip.Prefix) bool) (removed int, err error) {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()
	before := s.obsoleteCount.Load()
	sweep := func(bucket []byte, obsolete func(k, v []byte) bool) error {
		n, err := s.rewrite(bucket, bolt.DefaultFillPercent, func(k, v []byte, changes map[string][]byte) error {
			if obsolete(k, v) {
				changes[string(k)] = nil
			}
			return nil
		})
		removed += n
		if err != nil {
			return fmt.Errorf("cannot compact state file %s: %w", s.path, err)
		}
		return nil
	}
	// Process the keys in hash partitions, so that memory use does not grow with the file.
	seed := maphash.MakeSeed()
	parts := uint64(max(before, 0))/s.maxCompactKeys + 1
	partOf := func(k entryKey) uint64 { return maphash.Comparable(seed, k.prefix) % parts }
	for part := range parts {
		newest := map[entryKey]recordVersion{}
		if err := s.view(func(tx *bolt.Tx) error {
			return tx.Bucket(bucketEntries).ForEach(func(at, v []byte) error {
				var e block.Entry
				if e.UnmarshalBinary(v) != nil {
					return nil
				}
				if k := entryKeyOf(&e); partOf(k) == part {
					if n := (recordVersion{e.Stamp, e.Epoch, e.Seq, keySeq(at)}); newest[k].before(n) {
						newest[k] = n
					}
				}
				return nil
			})
		}); err != nil {
			return removed, fmt.Errorf("cannot compact state file %s: %w", s.path, err)
		}
		// A record committed after the scan above is at least as new as any version that the scan found, so it is not
		// deleted here.
		if err := sweep(bucketEntries, func(at, v []byte) bool {
			var e block.Entry
			if e.UnmarshalBinary(v) != nil {
				return true
			}
			// For keys outside the current hash partition, the newest map has no value, so their records are kept.
			return recordVersion{e.Stamp, e.Epoch, e.Seq, keySeq(at)}.before(newest[entryKeyOf(&e)])
		}); err != nil {
			return removed, err
		}
	}
	// Remove expired records last, when only the newest record of each key remains. Otherwise a crash right after
	// removing an expired record could resurrect an older one.
	now := s.now()
	if err := sweep(bucketEntries, func(_, v []byte) bool {
		var e block.Entry
		return e.UnmarshalBinary(v) != nil || !e.Until.IsZero() && !e.Until.After(now) && !inTable(&e)
	}); err != nil {
		return removed, err
	}
	if err := sweep(bucketEvidence, func(k, _ []byte) bool {
		p, perr := netip.ParsePrefix(string(k))
		return perr != nil || !keepEvidence(p)
	}); err != nil {
		return removed, err
	}
	s.obsoleteCount.Add(int64(liveEntries) - before)
	return removed, nil
}

type entryKey struct {
	origin     unique.Handle[string]
	prefix     netip.Prefix
	kind       block.Kind
	automatic  bool
	unshared   bool                  // see block.Options.Unshared
	listNumber uint16                // number of the DNSBL that caused the block; see block.Entry.List
	target     unique.Handle[string] // for a command that withdraws all of one node's entries, that node
	liftCause  block.Cause
	liftScope  block.Scope
}

func entryKeyOf(e *block.Entry) entryKey {
	k := entryKey{
		origin:     unique.Make(e.Origin),
		prefix:     e.Prefix,
		kind:       e.Kind,
		automatic:  e.Automatic(),
		unshared:   e.Seq == 0 && e.Cause != block.Feed,
		listNumber: e.List,
		target:     unique.Make(e.Target),
	}
	if e.IsDelisting() {
		k.liftCause = e.Cause
		k.liftScope = e.Scope
	}
	return k
}

// recordVersion determines which of several stored versions of the same block entry is the newest.
type recordVersion struct {
	timestamp block.Stamp
	epoch     uint64
	seq       uint64
	position  uint64 // sequence number in the bucket; breaks the tie when a manual change is written twice
}

func (a recordVersion) before(b recordVersion) bool {
	return cmp.Or(cmp.Compare(a.timestamp, b.timestamp), cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.seq, b.seq), cmp.Compare(a.position, b.position)) < 0
}
