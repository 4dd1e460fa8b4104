package complaints

import (
	"maps"
	"net/netip"
)

// This file converts the records of releases up to 0.13.5. They keep all sources in two records, and all submissions
// in the record of the queue. The next commit writes the converted records and removes the old ones. Until then, the
// state file is unchanged.

const (
	legacyComplaintsKey = "complaints"
	legacyHistoryKey    = "complaint history"
)

// migrateQueue queues the submissions in the value of queueKey, and moves them to records of their own.
func (in *Inbox) migrateQueue(value []byte) {
	var queue struct {
		Pending []submission `json:"pending"`
	}
	if !in.decodeRecord(queueKey, value, &queue) {
		return
	}

	for _, s := range queue.Pending {
		pending := newPending(s)
		in.queue = append(in.queue, pending)
		in.storeLocked(pending)
		in.rejectedChanged = true // rewrites the record of the queue
	}
}

// migrateSources adds the sources in the two old records to the restored ones.
func (in *Inbox) migrateSources(
	complaints map[netip.Prefix][]complaintRecord, history map[netip.Prefix][]pastComplaint,
) {
	migrateRecord(in, legacyComplaintsKey, complaints)
	migrateRecord(in, legacyHistoryKey, history)
}

// migrateRecord copies the lists in an old record to bySource. A source is in both only after a rollback, and then the
// list in the old record is newer.
func migrateRecord[T any](in *Inbox, key string, bySource map[netip.Prefix][]T) {
	var lists map[netip.Prefix][]T
	if !in.decodeRecord(key, in.opts.State.TakePersistedValue(key), &lists) {
		return
	}

	maps.Copy(bySource, lists)
	for source := range lists {
		in.opts.Counter.unsaved[source] = true
	}
	in.unsaved[key] = nil // unlike with State.Put, no commit can have the deletion without the new records
}
