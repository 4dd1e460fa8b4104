package notify

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
)

// weeklySummaryHour is the local hour on Monday at which the weekly summary is sent. The counts are kept by days that
// start at this hour.
const weeklySummaryHour = 7

// WeeklyCounts holds the totals that the weekly summary reports, for one day or for several.
type WeeklyCounts struct {
	Dropped   uint64 `json:"dropped"`          // packets dropped
	Blocked   uint64 `json:"blocked"`          // sources blocked by this host
	Unblocked uint64 `json:"let_in"`           // sources unblocked by an operator (false positives)
	Lifted    uint64 `json:"lifted,omitempty"` // blocks that the engine has lifted
	// Exempted counts the sources that scored high enough for a block but were exempt from blocking. Each source is
	// counted at most once an hour.
	Exempted uint64 `json:"spared"`
	// SelfDelisted lists the senders that used self-service delisting. Rate limits keep the list short.
	SelfDelisted []string `json:"own_wish,omitempty"`
}

func (c *WeeklyCounts) add(more WeeklyCounts) {
	c.Dropped += more.Dropped
	c.Blocked += more.Blocked
	c.Unblocked += more.Unblocked
	c.Lifted += more.Lifted
	c.Exempted += more.Exempted

	// One request on the self-service page can make two unblocks of the same sender, which is then listed only once.
	c.SelfDelisted = slices.Compact(append(c.SelfDelisted, more.SelfDelisted...))
}

// A period holds the counts of one day. A restored one may cover up to a week.
type period struct {
	WeeklyCounts
	Since time.Time `json:"since,omitzero"`
}

// weeklySummary keeps the counts from which the operator gets a summary every Monday morning. It keeps them by day, so
// that a summary of the last seven days can also be requested at any other time.
type weeklySummary struct {
	period            // the current day
	Earlier []period  `json:"earlier,omitempty"` // the days of the last week, oldest first
	NextDue time.Time `json:"next,omitzero"`
}

// advance starts a new period if the day has changed, and keeps seven whole days before it. The partial first day of
// an installation is kept a day longer, so that the first weekly summary always includes it.
func (w *weeklySummary) advance(now time.Time) {
	if w.Since.IsZero() || w.Since.After(now) {
		w.Since = now
	}

	today := startOfDay(now)
	if w.Since.Before(today) {
		w.Earlier = append(w.Earlier, w.period)
		w.period = period{Since: today}
	}

	cutoff := today.AddDate(0, 0, -8)
	w.Earlier = slices.DeleteFunc(w.Earlier, func(p period) bool {
		return !p.Since.After(cutoff) || p.Since.After(now)
	})
}

// takeDueSummary advances w to now. If the weekly summary is due, it schedules the next one and returns the message
// with the summary of the last seven whole days.
func (w *weeklySummary) takeDueSummary(now time.Time, nextStep string, dryRun bool) (m Message, due bool) {
	w.advance(now)
	if w.NextDue.IsZero() || w.NextDue.Sub(now) > 8*day { // not scheduled yet, or the clock was set back
		w.NextDue = nextMonday(now)
	}
	if now.Before(w.NextDue) {
		return m, false
	}

	w.NextDue = nextMonday(now)
	yesterday := startOfDay(now).AddDate(0, 0, -1)
	if len(w.Earlier) == 0 || w.Earlier[0].Since.After(yesterday) { // a partial first day belongs to the next summary
		return m, false
	}

	summary := summarize(w.Earlier, now, nextStep, dryRun)
	return Message{
		ID:          NewID(),
		Time:        now,
		Event:       "week",
		State:       StateReport,
		NeedsAction: nextStep != "",
		Lines:       summary.Lines,
		Subject: fmt.Sprintf("weekly summary: %s blocked, %s manually unblocked",
			formatCount(summary.Blocked), formatCount(summary.Unblocked)),
	}, true
}

// summarize adds up the given periods, of which there must be at least one. nextStep is the action to recommend to the
// operator, or "". The text of the summary starts like this:
//
//	Since 2026-12-21 07:00:00 UTC:
//	1.2 million packets dropped
//	3,456 clients blocked
//	2 manually unblocked (false positives)
func summarize(periods []period, now time.Time, nextStep string, dryRun bool) control.Summary {
	var total WeeklyCounts
	for _, p := range periods {
		total.add(p.WeeklyCounts)
	}

	summary := control.Summary{
		Since:        periods[0].Since.UTC(),
		Now:          now.UTC(),
		DryRun:       dryRun,
		NextStep:     Sanitize(nextStep, maxLineLength),
		Dropped:      total.Dropped,
		Blocked:      total.Blocked,
		Unblocked:    total.Unblocked,
		Lifted:       total.Lifted,
		Exempted:     total.Exempted,
		SelfDelisted: append([]string{}, total.SelfDelisted...),
	}

	blockedLabel := "blocked"
	if dryRun {
		blockedLabel = "blocked (dry run: not enforced on this host)"
	}
	summary.Lines = []string{
		"Since " + control.LocalTime(summary.Since) + ":",
		formatQuantity(total.Dropped, "packet", "packets") + " dropped",
		formatQuantity(total.Blocked, "client", "clients") + " " + blockedLabel,
		formatCount(total.Unblocked) + " manually unblocked (false positives)",
		formatQuantity(total.Lifted, "block", "blocks") + " lifted automatically (the client proved legitimate)",
		formatCount(total.Exempted) + " exempted (reached the threshold, but were not blocked)",
	}

	if len(total.SelfDelisted) > 0 {
		const sendersPerLine = 5
		count := formatCount(uint64(len(total.SelfDelisted)))
		summary.Lines = append(summary.Lines, count+" unblocked through the self-service page:")
		for senders := range slices.Chunk(total.SelfDelisted, sendersPerLine) {
			summary.Lines = append(summary.Lines, strings.Join(senders, ", "))
		}
	}
	if nextStep != "" {
		summary.Lines = append(summary.Lines, "Next step: "+summary.NextStep)
	}
	return summary
}

// startOfDay returns the last time, not after now, at which the local hour became weeklySummaryHour.
func startOfDay(now time.Time) time.Time {
	y, m, d := now.Local().Date()
	if t := time.Date(y, m, d, weeklySummaryHour, 0, 0, 0, time.Local); !t.After(now) {
		return t
	}
	return time.Date(y, m, d-1, weeklySummaryHour, 0, 0, 0, time.Local)
}

// nextMonday returns the time at which the next weekly summary is due.
func nextMonday(now time.Time) time.Time {
	t := startOfDay(now).AddDate(0, 0, 1)
	for t.Weekday() != time.Monday {
		t = t.AddDate(0, 0, 1)
	}
	return t
}
