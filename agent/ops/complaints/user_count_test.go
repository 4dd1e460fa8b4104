package complaints

import (
	"testing"
	"time"
)

// Two of thirty users suffice for a block. The number grows with the square root of the users, up to twenty. A host
// that has not yet counted its users for a week requires twenty.
func TestRequiredReportersScalesWithSiteSize(t *testing.T) {
	start := time.Date(2026, 12, 1, 0, 0, 0, 0, time.UTC)
	for users, want := range map[int]int{0: 20, 1: 2, 30: 2, 120: 4, 500: 8, 5000: 20, 50_000: 20} {
		var estimator UserEstimator
		for day := range 9 {
			now := start.AddDate(0, 0, day)
			for i := range users {
				mailboxHash := uint64(i+1) * 0x9e3779b97f4a7c15 // spreads the numbers over all 64 bits
				estimator.RecordDelivery(mailboxHash, now)
			}
			if got := estimator.RequiredReporters(now); day < 7 && got != MaxReporters {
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

		// The number of users is an estimate, so the result may be off by one.
		for name, e := range map[string]*UserEstimator{"original": &estimator, "restored": &restored} {
			if got := e.RequiredReporters(start.AddDate(0, 0, 8)); got < want-1 || got > want+1 {
				t.Errorf("%d users: the %s estimator requires %d reporters, want about %d", users, name, got, want)
			}
		}
	}
}
