package replay

import "testing"

func TestGCPercentLimitsGarbage(t *testing.T) {
	tests := []struct {
		liveMB uint64
		want   int
	}{{0, 200}, {4, 200}, {8, 100}, {40, 20}, {80, 10}, {4096, 10}}

	for _, tt := range tests {
		if got := gcPercent(tt.liveMB << 20); got != tt.want {
			t.Errorf("gcPercent(%d MB) = %d, want %d", tt.liveMB, got, tt.want)
		}
	}
}
