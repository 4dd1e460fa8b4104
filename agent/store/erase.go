package store

import (
	"cmp"
	"context"
	"encoding/json"
	"time"

	bolt "go.etcd.io/bbolt"
)

// Erase removes personal data, such as an account name. It replaces these texts with the result of edit: the Detail and
// Author fields of each audit record, each log line in the evidence, and the reason and the author of each manual
// entry. It then copies the database to a new file, because bbolt leaves deleted data in free pages until it reuses
// them. Commits and reads continue meanwhile. Finally, it deletes the damaged files that repairs have left.
func (s *Store) Erase(ctx context.Context, edit func(text string) string) error {
	// The damaged files are deleted last, because a repair may add one during the copy. They are deleted even if the
	// copy fails, which may make room for the next attempt.
	eraseErr := s.eraseRecords(ctx, edit)
	removeErr := s.removeQuarantined(func(time.Time) bool { return true })
	return cmp.Or(eraseErr, removeErr)
}

func (s *Store) eraseRecords(ctx context.Context, edit func(text string) string) error {
	if err := s.editEvidence(ctx, edit); err != nil {
		return err
	}
	if err := s.editEntries(ctx, edit); err != nil {
		return err
	}
	return s.editAuditAndCopyFile(ctx, func(a *storedAudit) (keep bool) {
		a.Detail = edit(a.Detail)
		if a.Author != "" {
			a.Author = edit(a.Author)
		}
		return true
	})
}

// editEntries passes the reasons and authors of the manual entries through edit.
func (s *Store) editEntries(ctx context.Context, edit func(text string) string) error {
	s.compactMu.Lock() // commits only append entries, so the records that are found stay as they are
	defer s.compactMu.Unlock()

	editRecord := func(k, v []byte, changes map[string][]byte) error {
		e, err := decodeEntry(k, v)
		if err != nil || !e.EditText(edit) {
			return nil
		}
		return replaceEntry(changes, k, &e)
	}
	write := func(changes map[string][]byte) error {
		defer s.lockCommits()()
		return s.update(func(tx *bolt.Tx) error { return putAll(tx.Bucket(bucketEntries), changes) })
	}
	return s.findChanges(ctx, bucketEntries, editRecord, write)
}

// Purge deletes the audit records older than the given time and then copies the database to a new file, as Erase does.
func (s *Store) Purge(ctx context.Context, before time.Time) error {
	return s.editAuditAndCopyFile(ctx, func(a *storedAudit) (keep bool) { return !a.isBefore(before) })
}

// editAuditAndCopyFile calls edit for each audit record and then copies the database to a new file. edit may change the
// record, except for its prefix.
func (s *Store) editAuditAndCopyFile(ctx context.Context, edit func(*storedAudit) (keep bool)) error {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()

	editRecord := func(k, v []byte, changes map[string][]byte) (err error) {
		var record storedAudit
		if json.Unmarshal(v, &record) != nil {
			return nil
		}

		old := record
		keep := edit(&record)
		if !keep {
			changes[string(k)] = nil
		} else if record != old {
			changes[string(k)], err = json.Marshal(record)
		}
		return err
	}

	for bucketIndex, bucket := range auditBuckets {
		write := func(changes map[string][]byte) error { return s.writeAuditChanges(bucketIndex, changes) }
		if err := s.findChanges(ctx, bucket, editRecord, write); err != nil {
			return err
		}
	}
	return s.replaceWithCopy(ctx)
}

// writeAuditChanges applies changes to the audit bucket with the given index, and updates its record count.
func (s *Store) writeAuditChanges(bucketIndex int, changes map[string][]byte) error {
	defer s.lockCommits()()

	deleted := 0
	err := s.update(func(tx *bolt.Tx) error {
		bucket := tx.Bucket(auditBuckets[bucketIndex])
		for k, v := range changes {
			if bucket.Get([]byte(k)) == nil { // a commit has evicted the record meanwhile
				delete(changes, k)
			} else if v == nil {
				deleted++
			}
		}
		return putAll(bucket, changes)
	})
	if err == nil {
		s.auditCounts[bucketIndex] -= deleted
	}
	return err
}
