package store

import (
	"bytes"
	"context"
	"encoding/json"

	bolt "go.etcd.io/bbolt"
)

// evidenceLinesKey is the JSON key of the log lines in an evidence record; see control.Evidence.
const evidenceLinesKey = "samples"

// editEvidence passes the log lines in all evidence records through edit.
func (s *Store) editEvidence(ctx context.Context, edit func(line string) string) error {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()
	for from := []byte{}; from != nil; {
		if err := ctx.Err(); err != nil {
			return err
		}
		keys, next, err := s.findEvidenceChanges(from, edit)
		if err == nil && len(keys) > 0 {
			err = s.writeEvidenceChanges(keys, edit)
		}
		if err != nil {
			return err
		}
		from = next
	}
	return nil
}

// findEvidenceChanges examines up to compactBatchSize records, starting at the key from. It returns the keys of those
// that edit changes, and the key at which to continue, which is nil at the end.
func (s *Store) findEvidenceChanges(from []byte, edit func(string) string) (keys []string, next []byte, err error) {
	err = s.view(func(tx *bolt.Tx) error {
		c := tx.Bucket(bucketEvidence).Cursor()
		k, v := c.Seek(from)
		for n := 0; k != nil && n < compactBatchSize; n++ {
			if editEvidenceRecord(v, edit) != nil {
				keys = append(keys, string(k))
			}
			k, v = c.Next()
		}
		next = bytes.Clone(k)
		return nil
	})
	return keys, next, err
}

// writeEvidenceChanges reads the records again, because a commit may have replaced them meanwhile.
func (s *Store) writeEvidenceChanges(keys []string, edit func(string) string) error {
	defer s.lockCommits()()
	return s.update(func(tx *bolt.Tx) error {
		b, changes := tx.Bucket(bucketEvidence), map[string][]byte{}
		for _, k := range keys {
			if v := editEvidenceRecord(b.Get([]byte(k)), edit); v != nil {
				changes[k] = v
			}
		}
		return putAll(b, changes)
	})
}

// editEvidenceRecord returns the record with its log lines edited, or nil if nothing changes or it cannot be decoded.
func editEvidenceRecord(record []byte, edit func(string) string) []byte {
	var fields map[string]json.RawMessage
	var lines []string
	if json.Unmarshal(record, &fields) != nil || json.Unmarshal(fields[evidenceLinesKey], &lines) != nil {
		return nil
	}
	changed := false
	for i, line := range lines {
		lines[i] = edit(line)
		changed = changed || lines[i] != line
	}
	if !changed {
		return nil
	}
	fields[evidenceLinesKey], _ = json.Marshal(lines) // encoding strings cannot fail
	edited, _ := json.Marshal(fields)                 // all fields are valid JSON
	return edited
}
