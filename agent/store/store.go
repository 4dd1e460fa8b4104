// Package store implements the agent's state file, a bbolt database from which the agent continues after a restart. It
// holds the entries of the block table, the scores of the sources (client addresses and networks), the log checkpoints
// (how far each log has been read), the evidence for blocks, and the audit trail. Most values are opaque bytes here.
//
// A [Store] is the open file. The agent uses it through a [Writer], which collects changes and commits them in the
// background. A [Reader] reads the file from another process.
//
// Each Commit is one transaction. A log checkpoint is written together with all effects of the lines before it, so no
// line is lost or counted twice after a crash. The exception is a disk that cannot keep up: some scores are then
// written later than the checkpoint.
//
// The buckets are:
//
//	meta         version -> "1"; node -> name of the node that wrote the file
//	entries      sequence number (8 bytes, big-endian) and author, if any -> binary block.Entry
//	balances     main part of the scores: sources and networks (package score)
//	scores       secondary part of the scores: details of the sources, and the site profile
//	marks        input ID -> log checkpoint (package stream)
//	evidence     prefix -> JSON
//	audit        sequence number and prefix -> Audit as JSON, for this node's manual changes
//	audit_peers  like audit, for the peers' manual changes
//	audit_agent  like audit, for automatic actions
//	extra        name -> data of other components of the agent
//
// Entries are appended, because random keys would rewrite a page for each block. Compact removes a record once its
// prefix has a newer one. Free pages are reused, and Shrink returns them to the file system.
//
// The state of every release must open whole. A package converts older records while the state is loaded, in a file
// such as agent/detect/score/migrate.go, so its other files know one format. TestLoadsState* in agent/pipeline loads a
// file of each release.
//
// All releases write the version "1", so a file can hold the records of several of them. If a change ever needs a new
// version, use "2". An older agent then refuses the file and leaves it intact. It takes "0", "3", "5" and "9" for a
// damaged "1", and opens the file.
package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

var (
	bucketMeta        = []byte("meta")
	bucketEntries     = []byte("entries")
	bucketBalances    = []byte("balances")
	bucketScores      = []byte("scores")
	bucketCheckpoints = []byte("marks")
	bucketEvidence    = []byte("evidence")
	bucketExtra       = []byte("extra")

	// buckets lists the buckets that every file has.
	buckets = [][]byte{
		bucketMeta, bucketEntries, bucketScores, bucketCheckpoints, bucketEvidence, bucketExtra,
		auditBuckets[manualAudit], auditBuckets[automaticAudit],
	}

	// optionalBuckets lists the buckets that their first record creates.
	optionalBuckets = [][]byte{bucketBalances, auditBuckets[peerAudit]}

	formatVersionKey = []byte("version")
)

// version is the version of the file format.
const version = "1"

// ErrLocked indicates that another process has the state file open.
var ErrLocked = errors.New("the state file is in use by another process")

// ErrVersion indicates that a newer version of the agent wrote the state file. The file is intact and is left in place.
var ErrVersion = errors.New("unsupported state file version")

// Store is an open state file. It is safe for concurrent use.
type Store struct {
	path        string
	lossSummary string           // what may be missing after Open has repaired a damaged file
	now         func() time.Time // the trusted clock if a Writer owns the Store, or else time.Now
	log         *slog.Logger     // the logger of the Writer that owns the Store, if any

	dbMu   sync.RWMutex // read-locked while db, file or broken is in use
	db     *bolt.DB
	file   *os.File    // the locked file that underlies db
	broken atomic.Bool // the file is damaged or was replaced, and must not be used until Repair

	commitMu        sync.Mutex                // taken with lockCommits
	commitStart     atomic.Pointer[time.Time] // when commitMu was locked; nil while it is unlocked
	auditCounts     auditCounts               // number of records in each audit bucket
	changed         changedKeys               // nil unless the file is being copied; guarded by commitMu
	lastPageRelease time.Time                 // time of the last releasePages call; guarded by commitMu

	compactMu      sync.Mutex   // held during a compaction or a copy; taken before commitMu
	entryRecords   atomic.Int64 // estimated number of records in the entries bucket, both live and obsolete
	maxCompactKeys uint64       // keys that one pass of Compact holds in memory; tests override it
	freelistWrites atomic.Int64 // bytes of the lists of free pages that commits have written since the last Shrink
}

// Audit is one record of the audit trail.
type Audit = control.Audit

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
	Entries         []block.Entry
	ScoreRecords    map[string][]byte       // main part of the scores; a nil value deletes the record
	SecondaryScores map[string][]byte       // secondary part of the scores; a nil value deletes the record
	Checkpoints     map[string][]byte       // log checkpoints by input ID; a nil value deletes the record
	Evidence        map[netip.Prefix][]byte // evidence by blocked prefix; a nil value deletes the record
	Extra           map[string][]byte       // state of other components, by name; a nil value deletes the record
	Audit           []Audit

	// OmitsScores is set if more scores had changed than fit into the batch.
	OmitsScores bool
	// moreEntries yields the entries that AddEntries has not put into Entries. Only a Writer handles it.
	moreEntries func(limit int) []block.Entry
	// isBacklog is set if changed scores have accumulated because the disk was behind.
	isBacklog bool
	// size is a Writer's estimate of the memory of the records, in bytes.
	size int
}

// AddEntries adds the entries that next returns; see block.Table.DrainInParts. It takes only the first part. If that
// part is full, the batch keeps next, and the Writer fetches the remaining entries when it is about to write them.
// They need less memory until then.
func (b *Batch) AddEntries(next func(limit int) []block.Entry) {
	const firstPartSize = 2 * batchSize
	part := next(firstPartSize)
	b.Entries = append(b.Entries, part...)
	if len(part) >= firstPartSize {
		b.moreEntries = next
	}
}

// Put adds a component's state to the batch under the given name.
func (b *Batch) Put(name string, v []byte) {
	b.Extra = setInMap(b.Extra, name, v)
}

// Empty reports whether the batch contains no changes.
func (b *Batch) Empty() bool { return countRecords(b) == 0 }

// Commit writes the batch in one transaction, which is durable when Commit returns. An empty batch writes nothing.
// Commit returns ErrDamaged if the file was removed or replaced.
func (s *Store) Commit(batch *Batch) error {
	defer s.lockCommits()()

	if s.wasReplaced() {
		s.broken.Store(true)
	}
	if batch.Empty() { // there is nothing to write, but the caller still learns whether the file is damaged
		return s.withDB(func() error { return nil })
	}

	var counts auditCounts
	now := s.now()
	err := s.update(func(tx *bolt.Tx) (err error) {
		s.freelistWrites.Add(countFreePages(tx) * freelistEntrySize)
		if err := appendEntries(tx.Bucket(bucketEntries), batch.Entries); err != nil {
			return err
		}
		if err := s.putKeyedRecords(tx, batch); err != nil {
			return err
		}
		counts, err = writeAudit(tx, batch.Audit, s.auditCounts, now)
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot write state file %s: %w", s.path, err)
	}

	s.auditCounts = counts
	s.entryRecords.Add(int64(len(batch.Entries)))

	// The pages that commits touch stay resident. Release them periodically, and sooner after a large batch.
	interval := pageReleaseInterval
	if countRecords(batch) >= MaxTransactionRecords/2 {
		interval = minPageReleaseInterval
	}
	if now.Sub(s.lastPageRelease).Abs() > interval {
		s.lastPageRelease = now
		s.releasePages()
	}
	return nil
}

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

// appendOnlyFill is how far bbolt fills the pages of a bucket whose keys only increase. Such pages need no space for
// later insertions.
const appendOnlyFill = 0.95

// appendEntries encodes the entries and appends them to the bucket.
func appendEntries(bucket *bolt.Bucket, entries []block.Entry) error {
	bucket.FillPercent = appendOnlyFill
	for i := range entries {
		encoded, err := entries[i].MarshalBinary()
		if err != nil {
			return err
		}

		seq, err := bucket.NextSequence()
		if err != nil {
			return err
		}
		if err := bucket.Put(entryRecordKey(seq, entries[i].By), encoded); err != nil {
			return err
		}
	}
	return nil
}

// entryRecordKey returns the key of a record in the entries bucket. The format of an entry has no field for the author.
// As a part of the key, the author is written, copied and deleted together with the entry.
func entryRecordKey(seq uint64, author string) []byte { return append(seqKey(seq), author...) }

// decodeEntry decodes a record of the entries bucket.
func decodeEntry(k, v []byte) (block.Entry, error) {
	var e block.Entry
	if err := e.UnmarshalBinary(v); err != nil {
		return e, err
	}
	if len(k) > seqSize {
		e.By = string(k[seqSize:])
	}
	return e, nil
}

// replaceEntry adds to changes what replaces the record with the key k by e, at the same position in the entries
// bucket.
func replaceEntry(changes map[string][]byte, k []byte, e *block.Entry) error {
	encoded, err := e.MarshalBinary()
	if err != nil {
		return err
	}

	changes[string(k)] = nil // the key changes with the author
	changes[string(entryRecordKey(keySeq(k), e.By))] = encoded
	return nil
}

// putKeyedRecords writes the parts of the batch whose records replace earlier ones with the same key.
func (s *Store) putKeyedRecords(tx *bolt.Tx, batch *Batch) error {
	evidence := make(map[string][]byte, len(batch.Evidence))
	for prefix, v := range batch.Evidence {
		evidence[prefix.String()] = v
	}

	for _, part := range []struct {
		bucket  []byte
		records map[string][]byte
	}{
		{bucketBalances, batch.ScoreRecords},
		{bucketScores, batch.SecondaryScores},
		{bucketCheckpoints, batch.Checkpoints},
		{bucketExtra, batch.Extra},
		{bucketEvidence, evidence},
	} {
		if len(part.records) == 0 {
			continue
		}
		s.changed.add(part.bucket, part.records) // for a copy of the file that is in progress; see copy.go

		bucket, err := tx.CreateBucketIfNotExists(part.bucket) // the first score creates the balances bucket
		if err != nil {
			return err
		}
		if err := putAll(bucket, part.records); err != nil {
			return err
		}
	}
	return nil
}

// putAll writes the records in key order. A nil value deletes its key. The order matters because bbolt splits pages
// only at the end of a transaction, and until then each insertion moves all records after it.
func putAll(b *bolt.Bucket, records map[string][]byte) error {
	for _, k := range slices.Sorted(maps.Keys(records)) {
		if err := putOrDelete(b, []byte(k), records[k]); err != nil {
			return err
		}
	}
	return nil
}

// putOrDelete writes a record, or deletes its key if the value is nil.
func putOrDelete(b *bolt.Bucket, key, value []byte) error {
	if value == nil {
		return b.Delete(key)
	}
	return b.Put(key, value)
}

// seqKey encodes a sequence number as a key. The keys sort in numerical order.
func seqKey(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// LoadFuncs holds the callbacks to which Load passes the stored records. Byte slices are valid only during the call.
type LoadFuncs struct {
	Entry       func(block.Entry)
	BadEntry    func(error)           // called for an entry that cannot be decoded
	ScoreRecord func(key, val []byte) // optional; receives the main part of the scores
	Checkpoint  func(id string, mark []byte)
	Extra       func(name string, val []byte)
}

// Load reads the whole file and passes its records to the given callbacks. It passes the newest entries first, so that
// they are retained if the block table cannot hold all entries.
func (s *Store) Load(to LoadFuncs) error {
	return s.view(func(tx *bolt.Tx) error {
		entries := tx.Bucket(bucketEntries).Cursor()
		for k, v := entries.Last(); k != nil; k, v = entries.Prev() {
			s.entryRecords.Add(1)
			if e, err := decodeEntry(k, v); err != nil {
				to.BadEntry(err)
			} else {
				to.Entry(e)
			}
		}

		visitRecords(tx, bucketBalances, to.ScoreRecord)
		s.releasePagesIn(tx)

		visitRecords(tx, bucketExtra, func(k, v []byte) { to.Extra(string(k), v) })
		visitRecords(tx, bucketCheckpoints, func(k, v []byte) { to.Checkpoint(string(k), v) })
		return nil
	})
}

// visitRecords calls visit for each record of a bucket. It does nothing if visit is nil or the bucket does not exist.
func visitRecords(tx *bolt.Tx, name []byte, visit func(k, v []byte)) {
	bucket := tx.Bucket(name)
	if bucket == nil || visit == nil {
		return
	}

	cursor := bucket.Cursor()
	for k, v := cursor.First(); k != nil; k, v = cursor.Next() {
		visit(k, v)
	}
}
