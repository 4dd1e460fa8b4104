package store

import (
	"bytes"
	"encoding/json"
	"errors"
	"time"

	bolt "go.etcd.io/bbolt"
)

// Erase changes the details of the audit trail, and copies everything to a new file. bbolt leaves deleted records in the old one until it
// needs their place. Other writers wait meanwhile.
func (s *Store) Erase(edit func(detail string) string) error {
	return s.renew(func(b *bolt.Bucket) (int, error) { return 0, editAudit(b, edit) })
}

// Renew deletes the records of the audit trail from before a time, and copies everything to a new file, as Erase does.
func (s *Store) Renew(before time.Time) error {
	return s.renew(func(b *bolt.Bucket) (int, error) { return endAudit(b, before) })
}

// renew calls change for both audit trails, which returns how many records it has deleted, and copies everything to a new file.
func (s *Store) renew(change func(*bolt.Bucket) (int, error)) error {
	s.committing.Lock()
	defer s.committing.Unlock()
	var gone [2]int
	if err := s.update(func(tx *bolt.Tx) (err error) {
		for i, name := range bAudits {
			if gone[i], err = change(tx.Bucket(name)); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	for i, n := range gone {
		s.audits[i] -= n
	}
	s.use.Lock()
	defer s.use.Unlock()
	n, err := s.shrink()
	if err != nil {
		s.broken.Store(true) // the next Commit opens it again
		return err
	}
	if n == s {
		return errors.New("there is no room for a copy")
	}
	s.db, s.file = n.db, n.file
	return nil
}

func endAudit(b *bolt.Bucket, before time.Time) (gone int, err error) {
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

func editAudit(b *bolt.Bucket, edit func(string) string) error {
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
