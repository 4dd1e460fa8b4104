package recent

import (
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestMapKeepsTwoGenerations(t *testing.T) {
	const limit = 2
	var m Map[int, int]
	for _, k := range []int{1, 2, 2, 3, 1, 4} { // fills the generations {1, 2}, {3, 1} and {4}
		m.Put(k, 10*k, limit)
	}

	for k, want := range map[int]int{1: 10, 3: 30, 4: 40} {
		if got, ok := m.Get(k); !ok || got != want {
			t.Errorf("Get(%d) = %d, %t; want %d, true", k, got, ok, want)
		}
	}
	if got, ok := m.Get(2); ok || got != 0 {
		t.Errorf("Get(2) = %d, %t; want 0, false because only the dropped generation had it", got, ok)
	}

	// Another rotation leaves only {4}.
	m.Rotate()
	if n := m.Len(); n != 1 {
		t.Errorf("Len() = %d after Rotate, want 1", n)
	}
}
