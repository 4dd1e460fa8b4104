package daemon

import "testing"

// The percentage allows 32 MB of garbage beside the live heap, but stays between 20 and 100.
func TestGCPercentFallsAsHeapGrows(t *testing.T) {
	for liveMB, want := range map[uint64]int{0: 100, 32: 100, 64: 50, 160: 20, 10_000: 20} {
		if got := gcPercent(liveMB << 20); got != want {
			t.Errorf("gcPercent(%d MB) = %d, want %d", liveMB, got, want)
		}
	}
}
