package recent

import (
	"fmt"
	"slices"
	"testing"
)

func TestLRUEvictsLeastRecentlyTouched(t *testing.T) {
	const limit = 3
	var m LRU[string, int]
	check := func(step string, want ...string) {
		t.Helper()
		var got []string
		for k, v := range m.All() {
			got = append(got, fmt.Sprint(k, *v))
		}
		if !slices.Equal(got, want) || m.Len() != len(want) {
			t.Errorf("%s: entries are %v and Len() = %d, want %v", step, got, m.Len(), want)
		}
	}

	m.Delete("a")
	check("zero value")

	for _, k := range []string{"a", "b", "c", "a"} {
		*m.Touch(k, limit)++
	}
	check("at the limit", "b1", "c1", "a2")

	*m.Get("b") = 5
	check("after Get", "b5", "c1", "a2")

	m.Touch("d", limit)
	check("over the limit", "c1", "a2", "d0")
	if v := m.Get("b"); v != nil {
		t.Errorf("Get of an evicted key = %d, want nil", *v)
	}

	m.Delete("a")
	m.Touch("b", limit)
	check("after Delete", "c1", "d0", "b0")
}
