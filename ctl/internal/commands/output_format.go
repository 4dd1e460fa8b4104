package commands

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// This file formats times, durations, counts and lists.

const noExpiryText = "forever"

func formatTime(t time.Time) string { return control.LocalTime(t) }

// formatTimeCell formats a time without its zone, because the table header names the current zone (see
// newTable). It adds the zone if that differs, for example before a daylight saving change.
func formatTimeCell(t time.Time) string {
	if t.IsZero() || zoneName(t) != zoneName(time.Now()) {
		return formatTime(t)
	}
	return t.Local().Format(time.DateTime)
}

// formatExpiryCell formats the end of an entry for a table. The zero time means that it never expires.
func formatExpiryCell(t time.Time) string {
	if t.IsZero() {
		return noExpiryText
	}
	return formatTimeCell(t)
}

// formatExpiry describes the end of an entry for use in a sentence.
func formatExpiry(t time.Time) string {
	if t.IsZero() {
		return "permanently"
	}
	return "until " + formatTime(t)
}

func zoneName(t time.Time) string {
	if name, _ := t.Local().Zone(); name != "" {
		return name
	}
	return t.Local().Format("MST") // the offset
}

// formatDuration formats an age, which is negative only if the clock was set back.
func formatDuration(d time.Duration) string { return control.FormatDuration(max(d, 0)) }

func secondsToDuration(seconds float64) time.Duration {
	return time.Duration(seconds * float64(time.Second))
}

func formatBlockCount(n int) string  { return hint.Count(n, "block", "blocks") }
func formatPrefixCount(n int) string { return hint.Count(n, "prefix", "prefixes") }

// formatCreditCount formats a number of clients with mail credit, which the control API calls known.
func formatCreditCount(n int) string {
	return hint.Count(n, "client", "clients") + " with mail credit"
}

// join formats values with sep between them.
func join[T any](values []T, sep string) string {
	return strings.ReplaceAll(hint.List(values), ", ", sep)
}

// joinFirst is like [hint.JoinFirst], but with sep between the names.
func joinFirst(names []string, sep string, n int) string {
	if more := len(names) - n; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:n], sep), more)
	}
	return strings.Join(names, sep)
}

// formatFirstPrefixes formats the first prefixes of list, followed by "..." if there are more in total.
func formatFirstPrefixes(list []netip.Prefix, total int) string {
	const maxShown = 10
	var names []string
	for _, p := range list[:min(len(list), maxShown)] {
		names = append(names, control.ShortPrefix(p))
	}

	text := strings.Join(names, " ")
	if total > len(names) {
		text += " ..."
	}
	return text
}
