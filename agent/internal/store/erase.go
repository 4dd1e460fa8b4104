package store

import (
	"bytes"
	"context"
	"encoding/json"
	"time"

	bolt "go.etcd.io/bbolt"
)

// Erase removes data by passing the Detail field of each audit record, and each log line in the evidence, through the
// edit function. It then copies the database to a new file, because bbolt leaves deleted data in free pages until it
// reuses them. Commits and reads continue meanwhile.
func (s *Store) Erase(ctx context.Context, edit func(text string) string) error {
	if err := s.editEvidence(ctx, edit); err != nil {
		return err
	}
	return s.editAuditAndCopyFile(ctx, func(a *storedAudit) (keep bool) { a.Detail = edit(a.Detail); return true })
}

// Purge deletes the audit records older than the given time and then copies the database to a new file, as Erase does.
func (s *Store) Purge(ctx context.Context, before time.Time) error {
	return s.editAuditAndCopyFile(ctx, func(a *storedAudit) (keep bool) { return !a.isBefore(before) })
}

// editAuditAndCopyFile calls edit for each audit record and then copies the database to a new file. edit may change the
// Detail field.
func (s *Store) editAuditAndCopyFile(ctx context.Context, edit func(*storedAudit) (keep bool)) error {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()
	for which := range auditBuckets {
		for from := []byte{}; from != nil; {
			if err := ctx.Err(); err != nil {
				return err
			}
			changes, next, err := s.findAuditChanges(which, from, edit)
			if err == nil && len(changes) > 0 {
				err = s.writeAuditChanges(which, changes)
			}
			if err != nil {
				return err
			}
			from = next
		}
	}
	return s.replaceWithCopy(ctx)
}

// findAuditChanges calls edit for up to compactBatchSize records, starting at the key from. It returns the new values of
// the changed records, with nil for a deleted one, and the key at which to continue, which is nil at the end.
func (s *Store) findAuditChanges(which int, from []byte, edit func(*storedAudit) bool) (changes map[string][]byte, next []byte, err error) {
	changes = map[string][]byte{}
	err = s.view(func(tx *bolt.Tx) (err error) {
		c := tx.Bucket(auditBuckets[which]).Cursor()
		k, v := c.Seek(from)
		for n := 0; k != nil && n < compactBatchSize && err == nil; n++ {
			var a storedAudit
			if json.Unmarshal(v, &a) == nil {
				if detail := a.Detail; !edit(&a) {
					changes[string(k)] = nil
				} else if a.Detail != detail {
					changes[string(k)], err = json.Marshal(a)
				}
			}
			k, v = c.Next()
		}
		next = bytes.Clone(k)
		return err
	})
	return changes, next, err
}

func (s *Store) writeAuditChanges(which int, changes map[string][]byte) error {
	defer s.lockCommits()()
	deleted := 0
	err := s.update(func(tx *bolt.Tx) error {
		b := tx.Bucket(auditBuckets[which])
		for k, v := range changes {
			if b.Get([]byte(k)) == nil { // a commit has evicted the record meanwhile
				delete(changes, k)
			} else if v == nil {
				deleted++
			}
		}
		return putAll(b, changes)
	})
	if err == nil {
		s.auditCounts[which] -= deleted
	}
	return err
}
