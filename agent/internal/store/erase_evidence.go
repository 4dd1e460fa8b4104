package store

import (
	"context"
	"encoding/json"
	"iter"
	"maps"

	bolt "go.etcd.io/bbolt"
)

// evidenceLinesKey is the JSON key of the log lines in an evidence record; see control.Evidence.
const evidenceLinesKey = "samples"

// editEvidence passes the log lines in all evidence records through edit.
func (s *Store) editEvidence(ctx context.Context, edit func(line string) string) error {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()

	editRecord := func(k, v []byte, changes map[string][]byte) error {
		if edited := editEvidenceRecord(v, edit); edited != nil {
			changes[string(k)] = edited
		}
		return nil
	}
	write := func(changes map[string][]byte) error { return s.writeEvidenceChanges(maps.Keys(changes), edit) }
	return s.findChanges(ctx, bucketEvidence, editRecord, write)
}

// writeEvidenceChanges reads the records again, because a commit may have replaced them meanwhile.
func (s *Store) writeEvidenceChanges(keys iter.Seq[string], edit func(string) string) error {
	defer s.lockCommits()()
	return s.update(func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketEvidence)
		changes := map[string][]byte{}
		for k := range keys {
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
