// Package store is the agent's state file. It is one bbolt file with the entries of the block table, the scores of the sources,
// the positions in the logs, the evidence for blocks, and the audit trail.
//
// One Commit is one transaction. A position in a log is written together with everything that the lines before it led to. So no line
// is lost or counted twice after a crash. The package stores bytes by key and does not interpret them.
//
// Buckets:
//
//	meta      version -> "1"; node -> the name of the node that wrote the file
//	entries   sequence number, 8 bytes big-endian -> block.Entry in binary. New records are appended, because random keys
//	          would rewrite a page for each block. When a prefix gets a newer record, Compact removes the older one.
//	balances  source key -> what the score knows of a source (package score)
//	scores    the same as 0.1.0 wrote it
//	marks     input ID -> position in the log (package tail)
//	evidence  prefix -> JSON
//	audit     what people did: sequence number and prefix -> JSON of Audit
//	audit_agent  the same for what the agent did by itself
//	extra     name -> bytes of other parts of the agent
//
// Free pages are used again. Open copies a file into a smaller one if more than half of it is free.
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
)

var (
	bMeta, bEntries, bScores, bMarks = []byte("meta"), []byte("entries"), []byte("scores"), []byte("marks")
	bEvidence, bExtra, bBalances     = []byte("evidence"), []byte("extra"), []byte("balances")

	buckets  = [][]byte{bMeta, bEntries, bScores, bMarks, bEvidence, bExtra, bAudits[byPeople], bAudits[byAgent]}
	kVersion = []byte("version")
)

const version = "1"

// ErrLocked means that another process has the file open.
var ErrLocked = errors.New("the state file is in use by another process")

// ErrVersion means that a newer version wrote the file. The file is good, so it stays where it is.
var ErrVersion = errors.New("the state file is of another version")

// Store is safe for concurrent use.
type Store struct {
	use      sync.RWMutex // held for reading by whoever uses db, file and broken
	db       *bolt.DB
	file     *os.File // of db, with its lock
	broken   atomic.Bool
	released time.Time // guarded by committing: when release was last called
	path     string
	lost     string
	garbage  atomic.Int64 // superseded records in the entries bucket since the last Compact, at most

	committing sync.Mutex
	audits     [2]int // audit records, by bucket
	compacting sync.Mutex
	maxKeys    uint64           // maxKeys; tests make it small
	now        func() time.Time // time.Now; tests set it
}

// Audit is one line of the audit trail.
type Audit struct {
	Time   time.Time    `json:"time"`
	Who    string       `json:"who"`    // "agent", "node mx2", or user and uid of the peer of the control socket
	Action string       `json:"action"` // block, unblock, allow, disallow, off, on
	Prefix netip.Prefix `json:"prefix,omitzero"`
	Detail string       `json:"detail,omitempty"`
}

// Lost says what may be missing after Open has mended a damaged file.
func (s *Store) Lost() string { return s.lost }

// Path returns where the file is.
func (s *Store) Path() string { return s.path }

// Size returns the length of the file in bytes.
func (s *Store) Size() int64 {
	fi, err := os.Stat(s.path)
	if err != nil {
		return 0
	}
	return fi.Size()
}

// Batch collects what belongs into one transaction. The zero Batch is empty and ready.
type Batch struct {
	Entries  []block.Entry
	Balances map[string][]byte       // nil value: delete
	Scores   map[string][]byte       // the same in the form of 0.1.0
	Marks    map[string][]byte       // nil value: delete
	Evidence map[netip.Prefix][]byte // nil value: delete
	Extra    map[string][]byte       // nil value: delete
	Audit    []Audit
}

// Put adds a record to Extra.
func (b *Batch) Put(name string, v []byte) {
	if b.Extra == nil {
		b.Extra = map[string][]byte{}
	}
	b.Extra[name] = v
}

// Empty reports whether there is nothing to write.
func (b *Batch) Empty() bool {
	return len(b.Entries) == 0 && len(b.Balances) == 0 && len(b.Scores) == 0 && len(b.Marks) == 0 && len(b.Evidence) == 0 && len(b.Extra) == 0 && len(b.Audit) == 0
}

// Commit writes the batch in one transaction that is on disk when Commit returns. An empty batch writes nothing. If somebody has removed
// or replaced the file, the error is ErrDamaged.
func (s *Store) Commit(b *Batch) error {
	s.committing.Lock()
	defer s.committing.Unlock()
	if s.replaced() {
		s.broken.Store(true)
	}
	if b.Empty() {
		return s.using(func() error { return nil })
	}
	var kept [2]int
	err := s.update(func(tx *bolt.Tx) error {
		entries := tx.Bucket(bEntries)
		var room []byte // of many records: they must stay as they are until the end
		for i := range b.Entries {
			if cap(room)-len(room) < usualEntry {
				room = make([]byte, 0, min(len(b.Entries)-i, 1024)*usualEntry)
			}
			v, err := b.Entries[i].AppendBinary(room[len(room):])
			if err != nil {
				return err
			}
			if len(v) <= cap(room)-len(room) {
				room = room[:len(room)+len(v)]
			}
			if err := appendTo(entries, v[:len(v):len(v)]); err != nil {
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
		}{{bBalances, b.Balances}, {bScores, b.Scores}, {bMarks, b.Marks}, {bExtra, b.Extra}, {bEvidence, evidence}} {
			if len(part.records) == 0 {
				continue
			}
			b, err := tx.CreateBucketIfNotExists(part.bucket) // a file of 0.1.0 has no balances
			if err == nil {
				err = putAll(b, part.records)
			}
			if err != nil {
				return err
			}
		}
		var err error
		kept, err = writeAudit(tx, b.Audit, s.audits)
		return err
	})
	if err != nil {
		return fmt.Errorf("write state file %s: %w", s.path, err)
	}
	s.audits = kept
	s.garbage.Add(int64(len(b.Entries)))
	if now := s.now(); now.Sub(s.released).Abs() > releaseEvery {
		s.released = now
		s.release()
	}
	return nil
}

// usualEntry is what most records of entries fit into, in bytes.
const usualEntry = 96

// putAll writes the records; a nil value deletes. It does so in the order of the keys: bbolt splits a page only at the end of the
// transaction, and until then each record that goes in before others moves them.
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

func appendTo(b *bolt.Bucket, v []byte) error {
	b.FillPercent = 0.95 // keys only grow: leave no room for inserts
	n, err := b.NextSequence()
	if err != nil {
		return err
	}
	var key [8]byte // Put copies it
	binary.BigEndian.PutUint64(key[:], n)
	return b.Put(key[:], v)
}

// State is what Load gives back. The functions are called with memory that is good only during the call.
type State struct {
	Entry    func(block.Entry)
	BadEntry func(error)           // an entry that does not decode: damaged or edited
	Score    func(key, val []byte) // in the form of 0.1.0: these come first; nil: not wanted
	Balance  func(key, val []byte) // likewise
	Mark     func(id string, mark []byte)
	Extra    func(name string, val []byte)
}

// Load reads the whole file and passes its content to the functions in to. The newest entries come first: they stay if there are more
// than fit.
func (s *Store) Load(to State) error {
	return s.view(func(tx *bolt.Tx) error {
		entries := tx.Bucket(bEntries).Cursor()
		for k, v := entries.Last(); k != nil; k, v = entries.Prev() {
			s.garbage.Add(1)
			var e block.Entry
			if err := e.UnmarshalBinary(v); err != nil {
				to.BadEntry(err)
			} else {
				to.Entry(e)
			}
		}
		for _, b := range []struct {
			name []byte
			to   func(k, v []byte)
		}{{bScores, to.Score}, {bBalances, to.Balance}} {
			if all := tx.Bucket(b.name); all != nil && b.to != nil {
				if err := all.ForEach(func(k, v []byte) error { b.to(k, v); return nil }); err != nil {
					return err
				}
			}
		}
		if err := tx.Bucket(bExtra).ForEach(func(k, v []byte) error { to.Extra(string(k), v); return nil }); err != nil {
			return err
		}
		return tx.Bucket(bMarks).ForEach(func(k, v []byte) error { to.Mark(string(k), v); return nil })
	})
}

// Evidence returns the stored evidence for the prefix, or nil.
func (s *Store) Evidence(p netip.Prefix) ([]byte, error) {
	var v []byte
	err := s.view(func(tx *bolt.Tx) error {
		v = bytes.Clone(tx.Bucket(bEvidence).Get([]byte(p.String())))
		return nil
	})
	return v, err
}

// compactChunk bounds how long one compaction transaction keeps writers waiting, in records.
const compactChunk = 5000

// maxKeys bounds how many keys one pass of Compact keeps in memory (about 100 bytes each).
const maxKeys = 1 << 18

// Compact removes what the file does not need any more, in chunks so that commits get in between:
//
//   - records of which a newer one with the same key (origin, prefix, kind) has been committed. What is only in
//     memory, however new, makes nothing on disk superfluous: it may never get there.
//   - after these, records that have ended and whose key the table does not know any more (knows).
//   - evidence of prefixes that wanted refuses.
//
// It does nothing until there may be as much garbage as content.
func (s *Store) Compact(content int, knows func(*block.Entry) bool, wanted func(netip.Prefix) bool) (removed int, err error) {
	s.compacting.Lock()
	defer s.compacting.Unlock()
	before := s.garbage.Load()
	if before < int64(2*content+10_000) {
		return 0, nil
	}
	sweep := func(bucket []byte, gone func(k, v []byte) bool) error {
		var at []byte
		for done := false; !done; {
			err := s.update(func(tx *bolt.Tx) error {
				b := tx.Bucket(bucket)
				c := b.Cursor()
				k, v := c.Seek(at)
				var del [][]byte
				for n := 0; k != nil && n < compactChunk; n++ {
					if gone(k, v) {
						del = append(del, bytes.Clone(k))
					}
					k, v = c.Next()
				}
				at, done = bytes.Clone(k), k == nil
				for _, k := range del {
					if err := b.Delete(k); err != nil {
						return err
					}
				}
				removed += len(del)
				return nil
			})
			if err != nil {
				return fmt.Errorf("compact state file %s: %w", s.path, err)
			}
		}
		return nil
	}
	// The keys are taken in parts, so that the memory this needs does not grow with the file.
	seed := maphash.MakeSeed()
	parts := uint64(before)/s.maxKeys + 1
	partOf := func(k entryKey) uint64 { return maphash.Comparable(seed, k.prefix) % parts }
	keyOf := func(e *block.Entry) entryKey {
		return entryKey{unique.Make(e.Origin), e.Prefix, e.Kind, e.Automatic(), e.List, unique.Make(e.Target)}
	}
	for part := range parts {
		newest := map[entryKey]edition{}
		if err := s.view(func(tx *bolt.Tx) error {
			return tx.Bucket(bEntries).ForEach(func(at, v []byte) error {
				var e block.Entry
				if e.UnmarshalBinary(v) != nil {
					return nil
				}
				if k := keyOf(&e); partOf(k) == part {
					if n := (edition{e.Stamp, e.Epoch, e.Seq, number(at)}); newest[k].before(n) {
						newest[k] = n
					}
				}
				return nil
			})
		}); err != nil {
			return removed, fmt.Errorf("compact state file %s: %w", s.path, err)
		}
		// Records that are committed from here on are newer than what newest knows, and are not before it.
		if err := sweep(bEntries, func(at, v []byte) bool {
			var e block.Entry
			if e.UnmarshalBinary(v) != nil {
				return true
			}
			return edition{e.Stamp, e.Epoch, e.Seq, number(at)}.before(newest[keyOf(&e)]) // the zero edition, of other parts, is before none
		}); err != nil {
			return removed, err
		}
	}
	// Only now, when of every key the newest record alone is left: with an older one beside it, the removal of an
	// ended record and a crash in this instant would bring the older one back to life.
	now := s.now()
	if err := sweep(bEntries, func(_, v []byte) bool {
		var e block.Entry
		return e.UnmarshalBinary(v) != nil || !e.Until.IsZero() && !e.Until.After(now) && !knows(&e)
	}); err != nil {
		return removed, err
	}
	if err := sweep(bEvidence, func(k, _ []byte) bool {
		p, perr := netip.ParsePrefix(string(k))
		return perr != nil || !wanted(p)
	}); err != nil {
		return removed, err
	}
	s.garbage.Add(int64(content) - before)
	return removed, nil
}

type entryKey struct {
	origin unique.Handle[string]
	prefix netip.Prefix
	kind   block.Kind
	auto   bool
	list   uint16                // see block.Entry.List
	target unique.Handle[string] // of an origin clear
}

// edition orders the records of one key.
type edition struct {
	stamp block.Stamp
	epoch uint64
	seq   uint64
	at    uint64 // where it stands: what a person changed is written twice
}

func (a edition) before(b edition) bool {
	return cmp.Or(cmp.Compare(a.stamp, b.stamp), cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.seq, b.seq), cmp.Compare(a.at, b.at)) < 0
}
