package store

import (
	"encoding/binary"
	"encoding/json"
	"net/netip"
	"strings"
	"time"

	bolt "go.etcd.io/bbolt"
)

// The audit trail has two buckets, so that a flood of automatic blocks cannot evict the records of manual changes. Both
// share one sequence counter, so the History method can sort records regardless of clock changes. A record's key
// contains its IP prefix, so a search by address only scans the keys (200,000 take a few milliseconds). That avoids an
// index, which would cost another random write per block. The key layout is:
//
//	sequence number (8 bytes, big-endian) | prefix length in IPv6 space (1) | address as IPv6 (16)
//
// Records without a prefix, and records from older files, have only the sequence number as their key.

// maxAuditRecords is the number of records retained in each of the two audit buckets.
const maxAuditRecords = 100_000

// agentName is the actor name (the Audit.Who field) in audit records of the agent's automatic actions.
const agentName = "agent"

// auditPeerNamePrefix starts the actor name (the Audit.Who field) in audit records of changes replicated from peers.
// Those records are stored with the automatic actions, so that they cannot evict the records of local manual changes.
const auditPeerNamePrefix = "node "

const (
	manualAudit = iota
	automaticAudit
)

var auditBuckets = [...][]byte{manualAudit: []byte("audit"), automaticAudit: []byte("audit_agent")}

// A storedAudit is an audit record in the state file.
type storedAudit struct {
	Audit
	// Written is the trusted time at which the record was written. It is set only if Time is more than an hour away,
	// because Time may then come from a wrong clock.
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

func auditKey(n uint64, p netip.Prefix) []byte {
	k := seqKey(n)
	if !p.IsValid() {
		return k
	}
	a := p.Addr().As16()
	bits := p.Bits()
	if p.Addr().Is4() {
		bits += 96
	}
	return append(append(k, byte(bits)), a[:]...)
}

// auditPrefix decodes the IP prefix in the key of an audit record. known is false if the key does not contain one.
func auditPrefix(k []byte) (p netip.Prefix, known bool) {
	if len(k) != 8+1+16 {
		return p, false
	}
	a := netip.AddrFrom16([16]byte(k[9:]))
	bits := int(k[8])
	if a.Is4In6() && bits >= 96 {
		a = a.Unmap()
		bits = bits - 96
	}
	return netip.PrefixFrom(a, bits), true
}

func auditBucketIndex(a *Audit) int {
	if a.Who == agentName || strings.HasPrefix(a.Who, auditPeerNamePrefix) {
		return automaticAudit
	}
	return manualAudit
}

// writeAudit appends the records and removes the oldest ones beyond maxAuditRecords. counts is the number of records in
// each bucket, and writeAudit returns the updated numbers.
func writeAudit(tx *bolt.Tx, list []Audit, counts [2]int, trustedNow time.Time) ([2]int, error) {
	var remaining [2]int
	for i := range list {
		remaining[auditBucketIndex(&list[i])]++
	}
	for i := range list {
		a := &list[i]
		which := auditBucketIndex(a)
		remaining[which]--
		if remaining[which] >= maxAuditRecords {
			continue // newer records in this batch would evict it immediately
		}
		v, err := json.Marshal(newStoredAudit(a, trustedNow))
		if err != nil {
			return counts, err
		}
		n, err := tx.Bucket(auditBuckets[manualAudit]).NextSequence()
		if err != nil {
			return counts, err
		}
		b := tx.Bucket(auditBuckets[which])
		b.FillPercent = 0.95
		if err := b.Put(auditKey(n, a.Prefix), v); err != nil {
			return counts, err
		}
		counts[which]++
	}
	for which, name := range auditBuckets {
		if counts[which] <= maxAuditRecords {
			continue
		}
		b := tx.Bucket(name)
		evicted := map[string][]byte{}
		c := b.Cursor()
		for k, _ := c.First(); k != nil && counts[which] > maxAuditRecords; k, _ = c.Next() {
			evicted[string(k)] = nil
			counts[which]--
		}
		if err := putAll(b, evicted); err != nil {
			return counts, err
		}
	}
	return counts, nil
}

// History returns up to limit audit records whose prefix overlaps p, newest first. If p is invalid, all records match.
func (s *Store) History(p netip.Prefix, limit int) (list []Audit, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		var cursors [2]*bolt.Cursor
		var keys, vals [2][]byte
		for i, name := range auditBuckets {
			cursors[i] = tx.Bucket(name).Cursor()
			keys[i], vals[i] = cursors[i].Last()
		}
		for len(list) < limit {
			i := manualAudit
			switch {
			case keys[manualAudit] == nil && keys[automaticAudit] == nil:
				return nil
			case keys[manualAudit] == nil, keys[automaticAudit] != nil && keySeq(keys[automaticAudit]) > keySeq(keys[manualAudit]):
				i = automaticAudit
			}
			if of, known := auditPrefix(keys[i]); !p.IsValid() || !known || of.Overlaps(p) {
				var a Audit
				// A record that cannot be decoded is skipped.
				if json.Unmarshal(vals[i], &a) == nil && (!p.IsValid() || a.Prefix.IsValid() && a.Prefix.Overlaps(p)) {
					list = append(list, a)
				}
			}
			keys[i], vals[i] = cursors[i].Prev()
		}
		return nil
	})
	return list, err
}

// keySeq returns the sequence number at the start of a key, or 0 if the key is too short.
func keySeq(k []byte) uint64 {
	if len(k) < 8 {
		return 0
	}
	return binary.BigEndian.Uint64(k)
}
