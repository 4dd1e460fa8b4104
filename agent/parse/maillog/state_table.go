package maillog

import (
	"bytes"
	"encoding/json"
	"maps"
	"math"
	"time"

	"github.com/mxshield/mxshield/agent/lib/recent"
)

// A table is a recent.LRU that is saved across restarts. A row is saved as one line of JSON, with all exported fields
// of its key and value.
//
// The state is saved with every commit, and JSON takes as long for a row as the parser for a line. A row therefore
// keeps its encoding until it is used again. Rows that were encoded in succession form a part, which has its own record
// in the state file, so that a commit writes only the parts that have changed.
//
// A value may be changed only through a pointer that Get, Touch or row.use has returned since the last save.
type table[K comparable, V any] struct {
	recent.LRU[K, row[V]]
	encodedRows int                // number of rows that were ever encoded
	parts       map[int]joinedPart // as of the last save, by number
}

// A joinedPart is the record of a part. Only the newest part gains rows, so any other one is unchanged for as long as it
// has the same number of them, unless the clock steps back to a time at which more of its rows were valid.
type joinedPart struct {
	text     []byte
	rows     int
	joinedAt int64 // Unix time
}

const (
	// maxSavedRows is the number of a table's newest rows that are saved.
	maxSavedRows = 8192
	// rowsPerPart is chosen so that a part fills a few pages of the state file.
	rowsPerPart = 128
)

type row[V any] struct {
	value   V
	encoded *encodedRow // nil if the value may have changed
}

type encodedRow struct {
	text      []byte
	part      int
	expiresAt int64
}

// isSavedAt reports whether a save at the given time includes the row, which may be nil.
func (e *encodedRow) isSavedAt(now time.Time) bool {
	return e != nil && e.text != nil && now.Unix() <= e.expiresAt
}

// A savedRow is the stored form of a row.
type savedRow[K, V any] struct {
	Key       K     `json:"k"`
	Value     V     `json:"v"`
	ExpiresAt int64 `json:"x"` // Unix time after which the row is no longer saved
}

// A lasting value can ask to be saved for historyLifetime, whatever the lifetime of its table.
type lasting interface{ isLasting() bool }

// use returns the value of a row, which may be nil, for reading or changing.
func (r *row[V]) use() *V {
	if r == nil {
		return nil
	}
	r.encoded = nil
	return &r.value
}

// Get returns the value of key, or nil.
func (t *table[K, V]) Get(key K) *V { return t.LRU.Get(key).use() }

// Touch is like recent.LRU.Touch.
func (t *table[K, V]) Touch(key K, limit int) *V { return t.LRU.Touch(key, limit).use() }

// lookup returns a copy of the value of key, or the zero value. It does not count as a use.
func (t *table[K, V]) lookup(key K) (value V) {
	if r := t.LRU.Get(key); r != nil {
		return r.value
	}
	return value
}

// deleteFunc removes the rows for which del returns true.
func (t *table[K, V]) deleteFunc(del func(K, V) bool) {
	var keys []K
	for key, r := range t.All() {
		if del(key, r.value) {
			keys = append(keys, key)
		}
	}

	for _, key := range keys {
		t.Delete(key)
	}
}

// encode implements savedTable.
func (t *table[K, V]) encode(now time.Time, lifetime time.Duration) map[int][]byte {
	rowCounts := t.encodeRows(now, lifetime)
	maps.DeleteFunc(t.parts, func(number int, part joinedPart) bool {
		return part.rows != rowCounts[number] || now.Unix() < part.joinedAt
	})
	if len(t.parts) < len(rowCounts) {
		t.joinMissingParts(now)
	}

	records := make(map[int][]byte, len(t.parts))
	for number, part := range t.parts {
		records[number] = part.text
	}
	return records
}

// encodeRows encodes the rows that may have changed, and returns the number of rows to save in each part.
func (t *table[K, V]) encodeRows(now time.Time, lifetime time.Duration) map[int]int {
	rowCounts := map[int]int{}
	excess := t.Len() - maxSavedRows
	for key, r := range t.All() {
		if excess > 0 {
			excess--
			r.encoded = nil // frees its memory
			continue
		}

		if r.encoded == nil {
			saved := savedRow[K, *V]{key, &r.value, now.Add(lifetime).Unix()}
			if value, ok := any(saved.Value).(lasting); ok && value.isLasting() {
				saved.ExpiresAt = now.Add(historyLifetime).Unix()
			}
			text, _ := json.Marshal(saved) // fails only for a time beyond the year 9999, whose row is then omitted
			r.encoded = t.addToPart(text, saved.ExpiresAt)
		}
		if r.encoded.isSavedAt(now) {
			rowCounts[r.encoded.part]++
		}
	}
	return rowCounts
}

// joinMissingParts adds the records that t.parts lacks. It must follow encodeRows.
func (t *table[K, V]) joinMissingParts(now time.Time) {
	lines := map[int][][]byte{}
	for _, r := range t.All() {
		if !r.encoded.isSavedAt(now) {
			continue
		}
		if _, isJoined := t.parts[r.encoded.part]; !isJoined {
			lines[r.encoded.part] = append(lines[r.encoded.part], r.encoded.text)
		}
	}

	if t.parts == nil {
		t.parts = map[int]joinedPart{}
	}
	for number, texts := range lines {
		t.parts[number] = joinedPart{bytes.Join(texts, []byte("\n")), len(texts), now.Unix()}
	}
}

// addToPart assigns the text of a row to the newest part.
func (t *table[K, V]) addToPart(text []byte, expiresAt int64) *encodedRow {
	t.encodedRows++
	number := t.encodedRows / rowsPerPart
	delete(t.parts, number)
	return &encodedRow{text: text, part: number, expiresAt: expiresAt}
}

// decode implements savedTable.
func (t *table[K, V]) decode(part []byte) error {
	for text := range bytes.SplitSeq(part, []byte("\n")) {
		var saved savedRow[K, V]
		if err := json.Unmarshal(text, &saved); err != nil {
			return err
		}
		*t.LRU.Touch(saved.Key, math.MaxInt) = row[V]{saved.Value, t.addToPart(text, saved.ExpiresAt)}
	}
	return nil
}
