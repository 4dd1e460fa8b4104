package recent

import (
	"fmt"
	"slices"
	"testing"
)

func TestLRUEvictsLeastRecentlyTouched(t *testing.T) {
	const limit = 3
	var m LRU[string, int]

	// check checks the entries, from the least to the most recently touched.
	check := func(step string, want ...string) {
		t.Helper()
		var got []string
		for k, v := range m.All() {
			got = append(got, fmt.Sprintf("%s=%d", k, *v))
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: entries = %v, want %v", step, got, want)
		}
		if m.Len() != len(want) {
			t.Errorf("%s: Len() = %d, want %d", step, m.Len(), len(want))
		}
	}

	m.Delete("a")
	check("zero value")

	for _, k := range []string{"a", "b", "c", "a"} {
		count := m.Touch(k, limit)
		*count++
	}
	check("at the limit", "b=1", "c=1", "a=2")

	// Get does not change the order.
	*m.Get("b") = 5
	check("after Get", "b=5", "c=1", "a=2")

	m.Touch("d", limit)
	check("over the limit", "c=1", "a=2", "d=0")
	if v := m.Get("b"); v != nil {
		t.Errorf("Get of an evicted key = %d, want nil", *v)
	}

	m.Delete("a")
	m.Touch("b", limit)
	check("after Delete", "c=1", "d=0", "b=0")
}
