package commands

import (
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file says times and durations.

const noEnd = "no end"

func when(t time.Time) string { return control.LocalTime(t) }

// column prints a time for a table, whose head says the zone with zoned; times of another one, in summer or winter, say it
// themselves.
func column(t time.Time) string {
	if now, then := zone(time.Now()), zone(t); now != then || t.IsZero() {
		return when(t)
	}
	return t.Local().Format(time.DateTime)
}

func columnUntil(t time.Time) string {
	if t.IsZero() {
		return noEnd
	}
	return column(t)
}

func zone(t time.Time) string { return t.Local().Format("MST") }

// zoned adds the zone to the heads of columns with times.
func zoned(head string) string {
	z := " (" + zone(time.Now()) + ")"
	return strings.NewReplacer("SINCE", "SINCE"+z, "UNTIL", "UNTIL"+z, "WHEN", "WHEN"+z, "CHECKED", "CHECKED"+z).Replace(head)
}

// ago prints a duration with one or two units.
func ago(d time.Duration) string {
	switch d = d.Round(time.Second); {
	case d < 0:
		return "0s"
	case d < time.Minute:
		return d.String()
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", d/time.Minute, d%time.Minute/time.Second)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%02dm", d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%dd%02dh", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
}
