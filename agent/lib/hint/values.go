package hint

import (
	"fmt"
	"strings"
	"time"
)

// Duration formats d as a user would write it in the config: without zero units, and in days if it is two or more whole
// days. Examples are "1m", "1h30m", "24h" and "7d". It rounds to seconds from one minute, and to milliseconds from one
// millisecond.
func Duration(d time.Duration) string {
	switch {
	case d.Abs() >= time.Minute:
		d = d.Round(time.Second)
	case d.Abs() >= time.Millisecond:
		d = d.Round(time.Millisecond)
	}

	const day = 24 * time.Hour
	if d.Abs() >= 2*day && d%day == 0 {
		return fmt.Sprintf("%dd", d/day)
	}

	// Remove the zero units: "1h0m0s" becomes "1h0m", and then "1h".
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	return strings.Replace(s, "h0m", "h", 1)
}

// Time formats t in its own time zone, as in "2026-12-23 14:05:09 CET". It is the format of every point in time in
// messages and on the web pages. It has seconds, for comparison with log files. A day is written as [time.DateOnly].
func Time(t time.Time) string { return t.Format(time.DateTime + " MST") }

// List formats values separated by commas, as in "465, 587".
func List[T any](values []T) string {
	texts := make([]string, len(values))
	for i, v := range values {
		texts[i] = fmt.Sprint(v)
	}
	return strings.Join(texts, ", ")
}
