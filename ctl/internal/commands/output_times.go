package commands

import (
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

// formatDuration formats an age, which is negative only if the clock was set back.
func formatDuration(d time.Duration) string { return control.FormatDuration(max(d, 0)) }
