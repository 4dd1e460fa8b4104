package commands

import (
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// This file formats times and durations.

const noExpiryText = "forever"

func formatTime(t time.Time) string { return control.LocalTime(t) }

// formatTimeCell formats a time without its zone, because the table header names the current zone (see
// addZoneToHeader). It adds the zone if that differs, for example before a daylight saving change.
func formatTimeCell(t time.Time) string {
	if now, then := zoneName(time.Now()), zoneName(t); now != then || t.IsZero() {
		return formatTime(t)
	}
	return t.Local().Format(time.DateTime)
}

func formatExpiryCell(t time.Time) string {
	if t.IsZero() {
		return noExpiryText
	}
	return formatTimeCell(t)
}

func zoneName(t time.Time) string { return t.Local().Format("MST") }

// addZoneToHeader appends the local time zone to the headings of the columns that hold times.
func addZoneToHeader(head string) string {
	z := " (" + zoneName(time.Now()) + ")"
	return strings.NewReplacer("SINCE", "SINCE"+z, "UNTIL", "UNTIL"+z, "WHEN", "WHEN"+z, "CHECKED", "CHECKED"+z).Replace(head)
}

// formatDuration formats d with at most two units, such as "3h05m".
func formatDuration(d time.Duration) string {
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
