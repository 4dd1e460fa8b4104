package timetext

import (
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestUnitBoundaries(t *testing.T) {
	for _, tt := range []struct {
		d                           time.Duration
		round, roundHours, truncate string
	}{
		{0, "1 minute", "1 hour", "0s"},
		{time.Minute, "1 minute", "1 hour", "1m"},
		{89 * time.Minute, "89 minutes", "1 hour", "89 minutes"},
		{90 * time.Minute, "2 hours", "2 hours", "90 minutes"},
		{2 * time.Hour, "2 hours", "2 hours", "2 hours"},
		{35 * time.Hour, "35 hours", "35 hours", "35 hours"},
		{36 * time.Hour, "2 days", "2 days", "36 hours"},
		{60 * time.Hour, "3 days", "3 days", "2 days"},
	} {
		if got := Round(tt.d); got != tt.round {
			t.Errorf("Round(%s) = %q, want %q", tt.d, got, tt.round)
		}
		if got := RoundHours(tt.d); got != tt.roundHours {
			t.Errorf("RoundHours(%s) = %q, want %q", tt.d, got, tt.roundHours)
		}
		if got := Truncate(tt.d); got != tt.truncate {
			t.Errorf("Truncate(%s) = %q, want %q", tt.d, got, tt.truncate)
		}
	}
}
