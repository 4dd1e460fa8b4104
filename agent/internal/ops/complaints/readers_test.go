package complaints

import (
	"testing"
	"time"
)

// TestReaders: two of thirty users are enough, and twenty of five thousand. A host that does not know its users yet waits for twenty.
func TestReaders(t *testing.T) {
	start := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
	for people, want := range map[int]int{0: 20, 1: 2, 30: 2, 120: 4, 500: 8, 5000: 20, 50_000: 20} {
		var r Readers
		for day := range 9 {
			for i := range people {
				r.Got(uint64(i+1)*0x9e3779b97f4a7c15, start.AddDate(0, 0, day))
			}
			if got := r.Enough(start.AddDate(0, 0, day)); day < 7 && got != Most {
				t.Errorf("%d people, day %d: %d are enough", people, day, got)
			}
		}
		kept, _ := r.Save()
		var again Readers
		if kept != nil {
			if err := again.Load(kept); err != nil {
				t.Fatal(err)
			}
		}
		for _, x := range []*Readers{&r, &again} {
			if got := x.Enough(start.AddDate(0, 0, 8)); got < want-1 || got > want+1 {
				t.Errorf("of %d people %d are enough, want %d", people, got, want)
			}
		}
	}
}
