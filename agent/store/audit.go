package store

import (
	"encoding/binary"
	"encoding/json"
	"net/netip"
	"time"

	bolt "go.etcd.io/bbolt"
)

// The audit trail records who blocked, unblocked or allowed which addresses, and when.
//
// It has three buckets: for this node's manual changes, for the peers' manual changes, and for automatic actions. Thus
// neither a flood of automatic blocks nor a peer can evict the records of this node's operators. The buckets share one
// sequence counter, so History can merge them in order even if the clock has changed. Older files have records in other
// buckets than auditBucketIndex selects, so a query must search all of them.
//
// A record's key contains its IP prefix, so a search by address only scans the keys (200,000 take a few milliseconds).
// That avoids an index, which would cost another random write per block. The key layout is:
//
//	sequence number (8 bytes, big-endian) | prefix length in IPv6 space (1) | address as IPv6 (16)
//
// Records without a prefix, and records from older files, have only the sequence number as their key.
const (
	seqSize        = 8
	auditKeySize   = seqSize + 1 + 16
	mappedIPv4Bits = 96 // length of the prefix ::ffff:0:0/96, under which IPv4 addresses are stored
)

// maxAuditRecords is the number of records retained in each audit bucket.
const maxAuditRecords = 100_000

// These are the indexes of the buckets in auditBuckets.
const (
	manualAudit = iota
	automaticAudit
	peerAudit
)

// auditBuckets holds the names of the buckets. The first record of a peer creates the peers' bucket, so that an agent
// can open an older file on a full disk.
var auditBuckets = [...][]byte{
	manualAudit:    []byte("audit"),
	automaticAudit: []byte("audit_agent"),
	peerAudit:      []byte("audit_peers"),
}

// auditCounts holds a number of records for each of auditBuckets.
type auditCounts [len(auditBuckets)]int

// A storedAudit is an audit record in the state file.
type storedAudit struct {
	Audit
	// Written is the time at which the record was written, by the block table's clock, which is protected against
	// jumps (see block.Table.TrustedNow). It is set only if Time is more than an hour away, because Time may then come
	// from a wrong clock.
	Written time.Time `json:"written,omitzero"`
}

func newStoredAudit(a *Audit, trustedNow time.Time) *storedAudit {
	stored := &storedAudit{Audit: *a}
	if trustedNow.Sub(a.Time).Abs() > time.Hour {
		stored.Written = trustedNow.UTC()
	}
	return stored
}

// isBefore reports whether the record was made before the trusted time t.
func (a *storedAudit) isBefore(t time.Time) bool {
	if a.Written.IsZero() {
		return a.Time.Before(t)
	}
	return a.Written.Before(t)
}

func auditKey(seq uint64, p netip.Prefix) []byte {
	key := seqKey(seq)
	if !p.IsValid() {
		return key
	}

	addr := p.Addr().As16()
	bits := p.Bits()
	if p.Addr().Is4() {
		bits += mappedIPv4Bits
	}
	key = append(key, byte(bits))
	return append(key, addr[:]...)
}

// auditPrefix decodes the IP prefix in the key of an audit record. known is false if the key does not contain one.
func auditPrefix(key []byte) (p netip.Prefix, known bool) {
	if len(key) != auditKeySize {
		return p, false
	}

	addr := netip.AddrFrom16([16]byte(key[seqSize+1:]))
	bits := int(key[seqSize])
	if addr.Is4In6() && bits >= mappedIPv4Bits {
		addr = addr.Unmap()
		bits -= mappedIPv4Bits
	}
	return netip.PrefixFrom(addr, bits), true
}

// auditBucketIndex returns the index of the bucket in which a record belongs.
func auditBucketIndex(a *Audit) int {
	switch {
	case !a.IsManual():
		return automaticAudit
	case a.IsFromPeer():
		return peerAudit
	}
	return manualAudit
}

// writeAudit appends the records and removes the oldest ones beyond maxAuditRecords. counts is the number of records in
// each bucket, and writeAudit returns the updated numbers.
func writeAudit(tx *bolt.Tx, records []Audit, counts auditCounts, trustedNow time.Time) (auditCounts, error) {
	var remaining auditCounts // records in the list that are still to be written, by bucket
	for i := range records {
		remaining[auditBucketIndex(&records[i])]++
	}

	for i := range records {
		record := &records[i]
		bucketIndex := auditBucketIndex(record)
		remaining[bucketIndex]--
		if remaining[bucketIndex] >= maxAuditRecords {
			continue // newer records in this batch would evict it immediately
		}

		value, err := json.Marshal(newStoredAudit(record, trustedNow))
		if err != nil {
			return counts, err
		}
		seq, err := tx.Bucket(auditBuckets[manualAudit]).NextSequence() // the counter of all buckets
		if err != nil {
			return counts, err
		}

		bucket, err := tx.CreateBucketIfNotExists(auditBuckets[bucketIndex])
		if err != nil {
			return counts, err
		}
		bucket.FillPercent = appendOnlyFill
		if err := bucket.Put(auditKey(seq, record.Prefix), value); err != nil {
			return counts, err
		}
		counts[bucketIndex]++
	}

	for bucketIndex, name := range auditBuckets {
		if counts[bucketIndex] <= maxAuditRecords {
			continue
		}
		evicted, err := evictOldest(tx.Bucket(name), counts[bucketIndex]-maxAuditRecords)
		if err != nil {
			return counts, err
		}
		counts[bucketIndex] -= evicted
	}
	return counts, nil
}

// evictOldest deletes the first n records of a bucket, and returns how many there were.
func evictOldest(bucket *bolt.Bucket, n int) (int, error) {
	evicted := map[string][]byte{}
	cursor := bucket.Cursor()
	for k, _ := cursor.First(); k != nil && len(evicted) < n; k, _ = cursor.Next() {
		evicted[string(k)] = nil // putAll deletes a key whose value is nil
	}
	return len(evicted), putAll(bucket, evicted)
}

// History returns up to limit audit records whose prefix overlaps p, newest first. If p is invalid, all records match.
func (s *Store) History(p netip.Prefix, limit int) (records []Audit, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		// keys and vals hold the newest record of each bucket that has not been looked at yet.
		var cursors [len(auditBuckets)]*bolt.Cursor
		var keys, vals [len(auditBuckets)][]byte
		for i, name := range auditBuckets {
			if bucket := tx.Bucket(name); bucket != nil {
				cursors[i] = bucket.Cursor()
				keys[i], vals[i] = cursors[i].Last()
			}
		}

		// Merge the buckets by their common sequence numbers.
		for len(records) < limit {
			newest := 0
			for i, key := range keys {
				if keys[newest] == nil || keySeq(key) > keySeq(keys[newest]) {
					newest = i
				}
			}
			if keys[newest] == nil {
				break
			}

			if record, ok := decodeMatchingAudit(keys[newest], vals[newest], p); ok {
				records = append(records, record)
			}
			keys[newest], vals[newest] = cursors[newest].Prev()
		}
		return nil
	})
	return records, err
}

// decodeMatchingAudit decodes an audit record if its prefix overlaps p, or if p is invalid. ok is false for other
// records, and for those that cannot be decoded.
func decodeMatchingAudit(key, value []byte, p netip.Prefix) (_ Audit, ok bool) {
	matchesAll := !p.IsValid()

	// Most records can be ruled out by their key, which saves decoding them.
	keyPrefix, hasPrefix := auditPrefix(key)
	if hasPrefix && !matchesAll && !keyPrefix.Overlaps(p) {
		return Audit{}, false
	}

	var record Audit // declared only here, because it is allocated on the heap
	if json.Unmarshal(value, &record) != nil {
		return Audit{}, false
	}
	return record, matchesAll || record.Prefix.Overlaps(p)
}

// keySeq returns the sequence number at the start of a key, or 0 if the key is too short.
func keySeq(k []byte) uint64 {
	if len(k) < seqSize {
		return 0
	}
	return binary.BigEndian.Uint64(k)
}
