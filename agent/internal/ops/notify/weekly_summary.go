package notify

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// weeklySummaryHour is the local hour on Monday at which the weekly summary is sent.
const weeklySummaryHour = 7

// WeeklyCounts holds the totals since the last weekly summary.
type WeeklyCounts struct {
	Dropped   uint64 `json:"dropped"` // packets dropped
	Blocked   uint64 `json:"blocked"` // sources blocked by this host
	Unblocked uint64 `json:"let_in"`  // sources unblocked by an operator (false positives)
	// Exempted counts the sources that scored high enough for a block but were exempt from blocking. Each source is
	// counted at most once an hour.
	Exempted uint64 `json:"spared"`
	// SelfDelisted lists the senders that used self-service delisting. Rate limits keep the list short.
	SelfDelisted []string `json:"own_wish,omitempty"`
}

type weeklySummary struct {
	WeeklyCounts
	CountingSince time.Time `json:"since,omitzero"`
	NextDue       time.Time `json:"next,omitzero"`
}

// summaryIfDue returns the weekly summary and resets the counts if the summary is due. The next argument is the action
// to recommend to the operator, or "".
func (w *weeklySummary) summaryIfDue(now time.Time, next string) (m Message, due bool) {
	if w.CountingSince.IsZero() || w.CountingSince.After(now) || w.NextDue.Sub(now) > 8*day {
		w.CountingSince, w.NextDue = now, nextMonday(now)
	}
	if now.Before(w.NextDue) {
		return m, false
	}
	if now.Sub(w.CountingSince) < day { // too little data for a summary
		w.NextDue = nextMonday(now)
		return m, false
	}
	m = Message{
		ID: newID(), Time: now, Event: "week", State: StateReport, NeedsAction: next != "",
		Subject: fmt.Sprintf("weekly summary: %s blocked, %s manually unblocked", FormatCount(w.Blocked), FormatCount(w.Unblocked)),
		Lines: []string{
			"Since " + formatTime(w.CountingSince) + ":",
			fmt.Sprintf("%s dropped", formatQuantity(w.Dropped, "packet", "packets")),
			fmt.Sprintf("%s blocked", formatQuantity(w.Blocked, "client", "clients")),
			fmt.Sprintf("%s manually unblocked (false positives)", FormatCount(w.Unblocked)),
			fmt.Sprintf("%s exempted (known senders or allowlisted)", FormatCount(w.Exempted)),
		},
	}
	if len(w.SelfDelisted) > 0 {
		m.Lines = append(m.Lines, fmt.Sprintf("%s unblocked through the self-service page:", FormatCount(uint64(len(w.SelfDelisted)))))
		for list := range slices.Chunk(w.SelfDelisted, 5) {
			m.Lines = append(m.Lines, strings.Join(list, ", "))
		}
	}
	if next != "" {
		m.Lines = append(m.Lines, "Next step: "+Sanitize(next, maxLineLength))
	}
	*w = weeklySummary{CountingSince: now, NextDue: nextMonday(now)}
	return m, true
}

// nextMonday returns the time at which the next weekly summary is due.
func nextMonday(now time.Time) time.Time {
	now = now.Local()
	y, m, d := now.Date()
	for ahead := 0; ; ahead++ {
		if t := time.Date(y, m, d+ahead, weeklySummaryHour, 0, 0, 0, time.Local); t.Weekday() == time.Monday && t.After(now) {
			return t
		}
	}
}
