package gctune

import (
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestPercentFallsAsHeapGrows(t *testing.T) {
	tuner := Tuner{Garbage: 32 << 20, MinPercent: 20, MaxPercent: 100}
	for liveMB, want := range map[uint64]int{0: 100, 32: 100, 64: 50, 160: 20, 10_000: 20} {
		if got := tuner.percentFor(liveMB << 20); got != want {
			t.Errorf("percentFor(%d MB) = %d, want %d", liveMB, got, want)
		}
	}
}
