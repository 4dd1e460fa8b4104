package complaints

import (
	"testing"
	"time"
)

// Two of thirty users suffice for a block, and twenty of five thousand. A host that has not yet counted its users
// requires twenty.
func TestRequiredReportersScalesWithSiteSize(t *testing.T) {
	start := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
	for users, want := range map[int]int{0: 20, 1: 2, 30: 2, 120: 4, 500: 8, 5000: 20, 50_000: 20} {
		var estimator UserEstimator
		for day := range 9 {
			for i := range users {
				estimator.RecordDelivery(uint64(i+1)*0x9e3779b97f4a7c15, start.AddDate(0, 0, day))
			}
			if got := estimator.RequiredReporters(start.AddDate(0, 0, day)); day < 7 && got != MaxReporters {
				t.Errorf("%d users, day %d: %d reporters required, want %d", users, day, got, MaxReporters)
			}
		}

		saved, _ := estimator.Save()
		var restored UserEstimator
		if saved != nil {
			if err := restored.Load(saved); err != nil {
				t.Fatal(err)
			}
		}

		for _, e := range []*UserEstimator{&estimator, &restored} {
			if got := e.RequiredReporters(start.AddDate(0, 0, 8)); got < want-1 || got > want+1 {
				t.Errorf("%d users: %d reporters required, want %d", users, got, want)
			}
		}
	}
}
