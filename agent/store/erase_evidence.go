package store

import (
	"context"
	"encoding/json"

	bolt "go.etcd.io/bbolt"
)

// evidenceLinesKey is the JSON key of the log lines in an evidence record; see control.Evidence.
const evidenceLinesKey = "samples"

// editEvidence passes the log lines in all evidence records through edit. It finds the affected records without
// delaying commits, and then edits only those in write transactions.
func (s *Store) editEvidence(ctx context.Context, edit func(line string) string) error {
	s.compactMu.Lock()
	defer s.compactMu.Unlock()

	editRecord := func(k, v []byte, changes map[string][]byte) error {
		if edited := editEvidenceRecord(v, edit); edited != nil {
			changes[string(k)] = edited
		}
		return nil
	}
	write := func(changes map[string][]byte) error { return s.writeEvidenceChanges(changes, edit) }
	return s.findChanges(ctx, bucketEvidence, editRecord, write)
}

// writeEvidenceChanges edits the evidence records whose keys are in found. It reads them again, because a commit may
// have replaced them since they were found.
func (s *Store) writeEvidenceChanges(found map[string][]byte, edit func(string) string) error {
	defer s.lockCommits()()
	return s.update(func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketEvidence)
		changes := map[string][]byte{}
		for k := range found {
			if v := editEvidenceRecord(b.Get([]byte(k)), edit); v != nil {
				changes[k] = v
			}
		}
		return putAll(b, changes)
	})
}

// editEvidenceRecord returns the record with its log lines edited, or nil if nothing changes or it cannot be decoded.
func editEvidenceRecord(record []byte, edit func(string) string) []byte {
	// Leave the other fields encoded, so that they are preserved.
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
