// Package timetext formats approximate durations in words. For the notation of the config file, see hint.Duration.
package timetext

import (
	"fmt"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
)

const day = 24 * time.Hour

// Round formats d rounded to days, hours or minutes. The smallest result is "1 minute".
func Round(d time.Duration) string {
	if d >= 90*time.Minute {
		return RoundHours(d)
	}
	return hint.Count(max(1, d.Round(time.Minute)/time.Minute), "minute", "minutes")
}

// RoundHours formats d rounded to days or hours. The smallest result is "1 hour".
func RoundHours(d time.Duration) string {
	if d >= 36*time.Hour {
		return fmt.Sprintf("%d days", d.Round(day)/day)
	}
	return hint.Count(max(1, d.Round(time.Hour)/time.Hour), "hour", "hours")
}

// Truncate formats d rounded down to the largest unit that fits into it at least twice, such as "3 days".
func Truncate(d time.Duration) string {
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	}
	return hint.Duration(d.Round(time.Second))
}
