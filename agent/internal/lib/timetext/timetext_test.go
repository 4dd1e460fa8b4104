package timetext

import (
	"testing"
	"time"
)

func TestUnitBoundaries(t *testing.T) {
	for d, want := range map[time.Duration][3]string{
		0:                {"1 minute", "1 hour", "0s"},
		time.Minute:      {"1 minute", "1 hour", "1m"},
		89 * time.Minute: {"89 minutes", "1 hour", "89 minutes"},
		90 * time.Minute: {"2 hours", "2 hours", "90 minutes"},
		2 * time.Hour:    {"2 hours", "2 hours", "2 hours"},
		35 * time.Hour:   {"35 hours", "35 hours", "35 hours"},
		36 * time.Hour:   {"2 days", "2 days", "36 hours"},
		60 * time.Hour:   {"3 days", "3 days", "2 days"},
	} {
		got := [3]string{Round(d), RoundHours(d), Truncate(d)}
		if got != want {
			t.Errorf("Round, RoundHours and Truncate of %s = %q, want %q", d, got, want)
		}
	}
}
