package control

import (
	"testing"
	"time"
)

func TestFormatDurationOmitsTrailingZeroUnits(t *testing.T) {
	for _, tt := range []struct {
		d    time.Duration
		want string
	}{
		{0, "0s"},
		{1499 * time.Millisecond, "1s"},
		{5 * time.Second, "5s"},
		{time.Minute, "1m"},
		{61 * time.Second, "1m1s"},
		{20 * time.Minute, "20m"},
		{time.Hour, "1h"},
		{90 * time.Minute, "1h30m"},
		{10 * time.Hour, "10h"},
		{47*time.Hour + time.Minute, "47h1m"},
		{50*time.Hour + 40*time.Minute, "2d3h"},
		{72*time.Hour - 3*time.Second, "3d"},
		{72 * time.Hour, "3d"},
	} {
		if got := FormatDuration(tt.d); got != tt.want {
			t.Errorf("FormatDuration(%v) = %q, want %q", tt.d, got, tt.want)
		}
	}
}
