package block

// journal buffers the entries that have not yet been written to the state file. An attack can produce a hundred
// thousand of them in a second, so it stores copies of records, which are a third of the size of entries, in chunks
// that are never reallocated.
type journal struct {
	chunks [][]record
	len    int
	taken  int // number of entries that take has removed from chunks

	// logs identifies the replication logs of the buffered records. Each buffered record stores an index into this
	// slice in record.next. The block table's own log IDs are unsuitable, because they can be reused.
	logs []logKey

	// evidencePool holds the evidence of the buffered records. It is separate from the table's pool, whose IDs can be
	// reused.
	evidencePool
	fullEntries map[int]Entry // entries that do not fit into a record, by position in the journal

	// overflowed is set if the journal was discarded because it grew much larger than the table, as it can while the
	// disk hangs. The whole table must then be saved.
	overflowed bool
}

// maxJournalExcess is the number of entries by which the journal may exceed twice the size of the table.
const maxJournalExcess = 1 << 16

// maxJournalChunkLen is the maximum number of records in a journal chunk.
const maxJournalChunkLen = 1 << 12

// add appends a copy of rec, which belongs to the given log and has the evidence ev.
func (j *journal) add(rec *record, log logKey, ev evidence) {
	if len(j.logs) == 0 || j.logs[len(j.logs)-1] != log {
		j.logs = append(j.logs, log)
	}

	buffered := *rec
	buffered.next = uint32(len(j.logs) - 1)
	buffered.hits = ev.hits
	buffered.flags &^= flagHasEvidence
	j.attach(&buffered, ev.summary)

	last := len(j.chunks) - 1
	if last < 0 || len(j.chunks[last]) == cap(j.chunks[last]) {
		size := min(max(j.len, 16), maxJournalChunkLen)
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
			j.chunks[0] = nil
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
