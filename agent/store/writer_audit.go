package store

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/diskio"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file lists the audit trail, for `mxshieldctl audit`.

// AuditTrail returns the audit records that q selects, including those that are not on disk yet.
//
// It may take seconds, so it does not use readFile, whose timeout would make other queries fail too. It reads in short
// transactions, which do not delay commits.
func (w *Writer) AuditTrail(ctx context.Context, q control.AuditQuery) (control.AuditTrail, error) {
	if w.isWriteStalled() { // see readFile
		return control.AuditTrail{}, w.wrapAuditError(diskio.ErrStalled)
	}
	defer w.file.releasePages()

	found := newestAudits{limit: q.Limit}
	pending := map[Audit]bool{}
	for i, record := range w.unwrittenAudits(q) {
		found.add(record, math.MaxUint64-uint64(i)) // newer than all stored records
		pending[record] = true
	}

	var completeSince time.Time
	for bucketIndex := range auditBuckets {
		fullSince, err := w.file.scanAudit(ctx, bucketIndex, func(record Audit, seq uint64) {
			// A pending record may have been written meanwhile.
			if q.Matches(&record) && !pending[record] {
				found.add(record, seq)
			}
		})
		if err != nil {
			return control.AuditTrail{}, w.wrapAuditError(err)
		}

		isRequested := q.All || bucketIndex != automaticAudit
		if isRequested && fullSince.After(completeSince) {
			completeSince = fullSince
		}
	}

	records := found.list()
	return control.AuditTrail{Records: records, LeftOut: found.leftOut, CompleteSince: completeSince}, nil
}

func (w *Writer) wrapAuditError(err error) error {
	return hint.Add(fmt.Errorf("cannot read the audit trail: %w", err), "check the storage of "+w.file.path)
}

// unwrittenAudits returns the records that q selects and that are not on disk yet, the newest first.
func (w *Writer) unwrittenAudits(q control.AuditQuery) (records []Audit) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, batch := range w.unwrittenLocked() {
		for _, record := range slices.Backward(batch.Audit) {
			if q.Matches(&record) {
				record.Time = record.Time.UTC() // as in a decoded record, so that the two are equal
				records = append(records, record)
			}
		}
	}
	return records
}

// scanAudit calls visit for each readable record of an audit bucket, the oldest first. If the bucket is full, it
// returns the time at which the oldest record was written.
func (s *Store) scanAudit(
	ctx context.Context, bucketIndex int, visit func(record Audit, seq uint64),
) (fullSince time.Time, err error) {
	var oldest time.Time
	decode := func(k, v []byte, _ map[string][]byte) error {
		var record storedAudit
		if json.Unmarshal(v, &record) != nil {
			return nil
		}

		if oldest.IsZero() {
			oldest = cmp.Or(record.Written, record.Time)
		}
		visit(record.Audit, keySeq(k))
		return nil
	}

	err = s.findChanges(ctx, auditBuckets[bucketIndex], decode, nil) // decode requests no changes
	if err != nil || !s.isAuditBucketFull(bucketIndex) {
		return time.Time{}, err
	}
	return oldest, nil
}

func (s *Store) isAuditBucketFull(bucketIndex int) bool {
	defer s.lockCommits()()
	return s.auditCounts[bucketIndex] >= maxAuditRecords
}

// newestAudits keeps the newest of the records that are added to it, in memory that is proportional to the limit.
type newestAudits struct {
	limit   int // 0 means no limit
	records []numberedAudit
	leftOut int // number of records that were discarded
}

// A numberedAudit is a record with its position in the order of writing.
type numberedAudit struct {
	seq uint64
	Audit
}

func (n *newestAudits) add(record Audit, seq uint64) {
	n.records = append(n.records, numberedAudit{seq, record})
	if n.limit > 0 && len(n.records)/2 >= n.limit {
		n.sortAndTrim()
	}
}

func (n *newestAudits) sortAndTrim() {
	slices.SortFunc(n.records, func(a, b numberedAudit) int {
		return cmp.Or(b.Time.Compare(a.Time), cmp.Compare(b.seq, a.seq))
	})
	if n.limit > 0 && len(n.records) > n.limit {
		n.leftOut += len(n.records) - n.limit
		n.records = n.records[:n.limit]
	}
}

// list returns the records within the limit, the newest first.
func (n *newestAudits) list() []Audit {
	n.sortAndTrim()
	list := make([]Audit, len(n.records))
	for i := range list {
		list[i] = n.records[i].Audit
	}
	return list
}
