package block

// journal buffers the entries that have not yet been written to the state file. An attack can produce a hundred
// thousand of them in a second, so it stores copies of records, which are a third of the size of entries, in chunks
// that are never reallocated.
//
// The table appends to the journal. To save the entries, Table.DrainInParts replaces it with an empty one and then
// calls take until nothing is left. A record refers to its replication log and its evidence by IDs, which the table may
// reuse before then, so the journal keeps its own copies of both.
type journal struct {
	chunks [][]record
	len    int // number of entries added
	taken  int // number of entries that take has removed from chunks

	// logs identifies the replication logs of the buffered records. A buffered record is in no linked list, so its
	// field next holds the index into this slice.
	logs []logKey

	// evidencePool holds the evidence of the buffered records.
	evidencePool
	fullEntries map[int]Entry // entries that do not fit into a record, by position in the journal

	// overflowed is set if the journal was discarded because it grew much larger than the table, as it can while the
	// disk hangs. The whole table must then be saved.
	overflowed bool
}

// maxJournalExcess is the number of entries by which the journal may exceed twice the size of the table.
const maxJournalExcess = 1 << 16

// These are the limits of the number of records in a chunk. Between them, each new chunk doubles the capacity.
const (
	minJournalChunkLen = 16
	maxJournalChunkLen = 1 << 12
)

// add appends a copy of rec, which belongs to the given log and has the evidence ev.
func (j *journal) add(rec *record, log logKey, ev evidence) {
	if len(j.logs) == 0 || j.logs[len(j.logs)-1] != log {
		j.logs = append(j.logs, log)
	}

	// Replace the IDs in the copy, which refer to the table's logs and evidence, with those of the journal.
	buffered := *rec
	buffered.next = uint32(len(j.logs) - 1)
	buffered.hits = ev.hits
	buffered.flags &^= flagHasEvidence
	j.attachEvidence(&buffered, ev.summary)

	last := len(j.chunks) - 1
	if last < 0 || len(j.chunks[last]) == cap(j.chunks[last]) {
		size := min(max(j.len, minJournalChunkLen), maxJournalChunkLen)
		j.chunks = append(j.chunks, make([]record, 0, size))
		last++
	}
	j.chunks[last] = append(j.chunks[last], buffered)
	j.len++
}

// addFullEntry appends an entry that does not fit into a record. An empty record takes its place in the chunks.
func (j *journal) addFullEntry(e *Entry) {
	if j.fullEntries == nil {
		j.fullEntries = map[int]Entry{}
	}
	j.fullEntries[j.len] = *e
	j.add(&record{}, logKey{}, evidence{})
}

// take removes and returns up to limit entries in insertion order. The origins slice supplies the name for each node
// ID. Nothing may be added to the journal afterwards.
func (j *journal) take(limit int, origins []*originState) []Entry {
	if j.taken == j.len {
		return nil
	}

	list := make([]Entry, min(limit, j.len-j.taken))
	for i := range list {
		if len(j.chunks[0]) == 0 {
			j.chunks[0] = nil // let the garbage collector free the chunk
			j.chunks = j.chunks[1:]
		}
		rec := &j.chunks[0][0]
		j.chunks[0] = j.chunks[0][1:]

		if e, ok := j.fullEntries[j.taken]; ok {
			list[i] = e
		} else {
			log := &j.logs[rec.next]
			list[i] = rec.toEntry(origins[log.origin].name, log.epoch, &j.evidencePool)
		}
		j.taken++
	}
	return list
}
