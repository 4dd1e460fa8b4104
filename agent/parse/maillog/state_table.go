package maillog

import (
	"bytes"
	"encoding/json"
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
	encodedRows int // number of rows that were ever encoded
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
	lines := map[int][][]byte{}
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
		if r.encoded.text != nil && now.Unix() <= r.encoded.expiresAt {
			lines[r.encoded.part] = append(lines[r.encoded.part], r.encoded.text)
		}
	}

	parts := map[int][]byte{}
	for number, texts := range lines {
		parts[number] = bytes.Join(texts, []byte("\n"))
	}
	return parts
}

// addToPart assigns the text of a row to the newest part.
func (t *table[K, V]) addToPart(text []byte, expiresAt int64) *encodedRow {
	t.encodedRows++
	return &encodedRow{text: text, part: t.encodedRows / rowsPerPart, expiresAt: expiresAt}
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
