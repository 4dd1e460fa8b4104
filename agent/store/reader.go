package store

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/store/boltfile"
)

// Reader reads a state file without locking or modifying it. It therefore works while a hung agent has the file open,
// and it does not prevent an agent from starting. It parses the pages directly, because bbolt requires the lock.
type Reader struct {
	file *os.File
}

// OpenReader opens a state file for reading. It returns the errors of [os.Open].
func OpenReader(path string) (*Reader, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("cannot open the state file: %w", err)
	}
	return &Reader{f}, nil
}

// Close closes the state file.
func (r *Reader) Close() error { return r.file.Close() }

// ModTime returns the time at which the file was last written, or the zero time on error.
func (r *Reader) ModTime() time.Time {
	fi, err := r.file.Stat()
	if err != nil {
		return time.Time{}
	}
	return fi.ModTime()
}

// forEachRecord calls f for each record of a bucket. k and v are valid only during the call. An error means that
// records may be missing or wrong: the file is corrupt (ErrDamaged), or it was modified meanwhile (ErrConcurrentWrite),
// in which case a retry may succeed.
func (r *Reader) forEachRecord(bucket []byte, f func(k, v []byte)) error {
	return r.forEachRecordIn(bucket, nil, f)
}

// forEachRecordIn is like forEachRecord, but skips pages as [boltfile.File.ForEachIn] does.
func (r *Reader) forEachRecordIn(bucket []byte, isWanted func(lo, hi []byte) bool, f func(k, v []byte)) error {
	if err := pagesOf(r.file).ForEachIn(bucket, isWanted, f); err != nil {
		return fmt.Errorf("cannot read state file %s: %w", r.file.Name(), err)
	}
	return nil
}

// ErrConcurrentWrite indicates that the file was modified while it was being read.
var ErrConcurrentWrite = boltfile.ErrConcurrentWrite

// Entries calls f for every block table entry in the file, including old versions that a newer entry has replaced.
func (r *Reader) Entries(f func(block.Entry)) error {
	return r.forEachRecord(bucketEntries, func(k, v []byte) {
		if e, err := decodeEntry(k, v); err == nil {
			f(e)
		}
	})
}

// Node returns the name of the node that owns the file, or "" if the file does not record it.
func (r *Reader) Node() (name string, err error) {
	value, err := r.get(bucketMeta, string(nodeNameKey))
	names := strings.Split(string(value), nodeNameSeparator) // after an interrupted renaming, the last name is current
	return names[len(names)-1], err
}

// Evidence calls f with the stored evidence of each prefix. v is valid only during the call.
func (r *Reader) Evidence(f func(p netip.Prefix, v []byte)) error {
	return r.forEachRecord(bucketEvidence, func(k, v []byte) {
		if p, err := netip.ParsePrefix(string(k)); err == nil {
			f(p, v)
		}
	})
}

// EvidenceOf returns the stored evidence of one prefix, or nil if there is none.
func (r *Reader) EvidenceOf(p netip.Prefix) ([]byte, error) { return r.get(bucketEvidence, p.String()) }

// History returns up to limit audit records whose prefix overlaps p, newest first. Unlike [Store.History], it requires
// a valid prefix.
func (r *Reader) History(p netip.Prefix, limit int) ([]Audit, error) {
	var found []numberedAudit
	var firstErr error
	for _, bucket := range auditBuckets {
		err := r.forEachRecord(bucket, func(k, v []byte) {
			if record, ok := decodeMatchingAudit(k, v, p); ok && p.IsValid() {
				found = append(found, numberedAudit{keySeq(k), record})
			}
		})
		firstErr = cmp.Or(firstErr, err)
	}

	slices.SortFunc(found, func(a, b numberedAudit) int { return cmp.Compare(b.seq, a.seq) })
	list := make([]Audit, min(limit, len(found)))
	for i := range list {
		list[i] = found[i].Audit
	}
	fixAuditOrder(list)
	return list, firstErr
}

// These are the names of component states that mxshieldctl reads while no agent is running.
const (
	ReplicaKey     = "replica"     // replication state of a cluster node
	MTARejectsKey  = "refusals"    // history of the DNSBLs that the MTA uses
	QueryCountsKey = "dns_budgets" // daily query counts of the configured DNSBLs
)

// ComponentState returns the value that a component of the agent has stored under name, or nil if there is none.
func (r *Reader) ComponentState(name string) (value []byte, err error) {
	return r.get(bucketExtra, name)
}

// ComponentStates returns the values whose names have the given prefix, by the rest of their names.
func (r *Reader) ComponentStates(prefix string) (map[string][]byte, error) {
	values := map[string][]byte{}
	err := r.forEachRecord(bucketExtra, func(k, v []byte) {
		if name, ok := bytes.CutPrefix(k, []byte(prefix)); ok {
			values[string(name)] = bytes.Clone(v)
		}
	})
	return values, err
}

// get returns the value of a key in a bucket, or nil if there is none.
func (r *Reader) get(bucket []byte, key string) (value []byte, err error) {
	mayHoldKey := func(lo, hi []byte) bool { return key >= string(lo) && (hi == nil || key < string(hi)) }
	keepValue := func(k, v []byte) {
		if string(k) == key {
			value = bytes.Clone(v)
		}
	}

	err = r.forEachRecordIn(bucket, mayHoldKey, keepValue)
	if errors.Is(err, ErrDamaged) { // the record may be in another page than the corrupt keys indicate
		err = r.forEachRecord(bucket, keepValue)
	}
	return value, err
}
