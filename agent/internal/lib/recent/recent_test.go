package recent

import "testing"

func TestMapKeepsTwoGenerations(t *testing.T) {
	const limit = 2
	var m Map[int, int]
	for _, k := range []int{1, 2, 2, 3, 1, 4} { // generations: {1, 2}, {3, 1}, {4}
		m.Put(k, 10*k, limit)
	}

	for k, want := range map[int]int{1: 10, 2: 0, 3: 30, 4: 40} {
		if v, ok := m.Get(k); v != want || ok != (want != 0) {
			t.Errorf("Get(%d) = %d, %t, want %d", k, v, ok, want)
		}
	}

	m.Rotate()
	if n := m.Len(); n != 1 {
		t.Errorf("Len() = %d after Rotate, want 1", n)
	}
}
