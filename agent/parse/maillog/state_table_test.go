package maillog

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// A save reuses the records of unchanged parts, so each kind of change must replace the record of its part.
func TestSavedPartsFollowAllChanges(t *testing.T) {
	const limit, keys, lifetime = 5 * rowsPerPart, 6 * rowsPerPart, time.Minute
	random := rand.New(rand.NewPCG(1, 2))
	now := time.Date(2026, 3, 10, 9, 0, 0, 0, time.UTC)

	var rows table[int, int]
	for save := range 300 {
		for range random.IntN(20) {
			*rows.Touch(random.IntN(keys), limit) = save
		}
		if value := rows.Get(random.IntN(keys)); value != nil {
			*value = -save
		}
		rows.Delete(random.IntN(keys))
		now = now.Add(time.Second / 4)

		got := rows.encode(now, lifetime)
		reusable := rows.parts
		rows.parts = nil
		want := rows.encode(now, lifetime)
		rows.parts = reusable

		if !maps.EqualFunc(got, want, slices.Equal) {
			t.Fatalf("save %d has the parts %v, want %v", save, got, want)
		}
	}
}

// After a step back of the clock, an expired row takes the place of a deleted one in the count of their part.
func TestDeletedRowIsNotSavedAfterClockStep(t *testing.T) {
	const limit, lifetime = 10, time.Minute
	start := time.Date(2026, 3, 10, 9, 0, 0, 0, time.UTC)

	var rows table[string, int]
	rows.Touch("expired", limit)
	rows.encode(start, lifetime)
	rows.Touch("deleted", limit)
	rows.encode(start.Add(2*lifetime), lifetime)

	rows.Delete("deleted")
	if part := rows.encode(start, lifetime)[0]; bytes.Contains(part, []byte("deleted")) {
		t.Errorf("the saved part is %s, want one without the deleted row", part)
	}
}
