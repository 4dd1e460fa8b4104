package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"time"

	bolt "go.etcd.io/bbolt"
)

// Erase removes data from the audit trail by passing the Detail field of each record through the edit function. It then
// copies the database to a new file, because bbolt leaves deleted data in free pages until it reuses them. Other
// writers are blocked until it returns.
func (s *Store) Erase(edit func(detail string) string) error {
	return s.modifyAuditAndCopyFile(func(b *bolt.Bucket) (int, error) { return 0, rewriteAuditDetails(b, edit) })
}

// Purge deletes the audit records older than the given time and then copies the database to a new file, as Erase does.
func (s *Store) Purge(before time.Time) error {
	return s.modifyAuditAndCopyFile(func(b *bolt.Bucket) (int, error) { return deleteAuditBefore(b, before) })
}

// modifyAuditAndCopyFile calls change for both audit buckets and then copies the database to a new file. change returns
// the number of records that it deleted.
func (s *Store) modifyAuditAndCopyFile(change func(*bolt.Bucket) (int, error)) error {
	s.commitMu.Lock()
	defer s.commitMu.Unlock()
	var deleted [2]int
	if err := s.update(func(tx *bolt.Tx) (err error) {
		for i, name := range auditBuckets {
			if deleted[i], err = change(tx.Bucket(name)); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	for i, n := range deleted {
		s.auditCounts[i] -= n
	}
	s.dbMu.Lock()
	defer s.dbMu.Unlock()
	n, err := s.shrink()
	if err != nil {
		s.broken.Store(true) // the next commit reopens the file
		return err
	}
	if n == s {
		return errors.New("cannot copy the state file; the disk may be full")
	}
	s.db, s.file = n.db, n.file
	return nil
}

func deleteAuditBefore(b *bolt.Bucket, before time.Time) (deleted int, err error) {
	var old [][]byte
	if err := b.ForEach(func(k, v []byte) error {
		var a Audit
		if json.Unmarshal(v, &a) == nil && a.Time.Before(before) {
			old = append(old, bytes.Clone(k))
		}
		return nil
	}); err != nil {
		return 0, err
	}
	for _, k := range old {
		if err := b.Delete(k); err != nil {
			return 0, err
		}
	}
	return len(old), nil
}

func rewriteAuditDetails(b *bolt.Bucket, edit func(string) string) error {
	changed := map[string][]byte{}
	if err := b.ForEach(func(k, v []byte) error {
		var a Audit
		if json.Unmarshal(v, &a) != nil {
			return nil
		}
		if detail := edit(a.Detail); detail != a.Detail {
			a.Detail = detail
			v, err := json.Marshal(a)
			changed[string(bytes.Clone(k))] = v
			return err
		}
		return nil
	}); err != nil {
		return err
	}
	return putAll(b, changed)
}
