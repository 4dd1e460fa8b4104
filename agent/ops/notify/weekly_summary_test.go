package notify

import (
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// These are arguments of takeDueSummary and summarize.
const (
	noNextStep = ""
	noDryRun   = false
)

func TestWeeklySummaryListsSelfDelistedSenders(t *testing.T) {
	now := time.Date(2026, 12, 21, 12, 0, 0, 0, time.Local)
	var w weeklySummary
	w.takeDueSummary(now, noNextStep, noDryRun)
	w.SelfDelisted = []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5", "2001:db8:1:2::/64"}

	m, due := w.takeDueSummary(now.AddDate(0, 0, 7), noNextStep, noDryRun)
	if !due {
		t.Fatal("no summary is due after a week")
	}
	const want = "6 unblocked through the self-service page:\n" +
		"192.0.2.1, 192.0.2.2, 192.0.2.3, 192.0.2.4, 192.0.2.5\n2001:db8:1:2::/64"
	if text := m.Text(); !strings.Contains(text, want) {
		t.Errorf("summary = %q, want it to contain %q", text, want)
	}
	if w.SelfDelisted != nil {
		t.Errorf("the next week starts with the delistings %q, want none", w.SelfDelisted)
	}
}

// Without any channel, the counts are still kept for the summary on request. Each day has one block, 1,000 dropped
// packets and a restart.
func TestSummaryCoversLastWeekWithoutRecipients(t *testing.T) {
	start := time.Date(2026, 12, 2, weeklySummaryHour, 0, 0, 0, time.Local)
	n := newTestNotifier(Options{Node: "mx1", Log: slog.New(slog.DiscardHandler)})
	for days := range 20 {
		now := start.AddDate(0, 0, days)
		n.Update(now, Snapshot{DroppedPackets: uint64(1000 * days)})
		n.Save()
		n.RecordBlock(netip.MustParsePrefix("192.0.2.1/32"), now, false)
		const justDropped = 5 // packets since the last Update
		s := n.Summary(now, Snapshot{DroppedPackets: uint64(1000*days + justDropped)})

		// The summary has today and the seven days before it, whichever day of the week it is.
		if want := uint64(min(days+1, 8)); s.Blocked != want {
			t.Fatalf("day %d: got %d blocked, want %d", days, s.Blocked, want)
		}
		if s.Dropped%1000 != justDropped || s.Dropped > 8*1000+justDropped {
			t.Fatalf("day %d: got %d dropped, want those of up to 8 days and %d more", days, s.Dropped, justDropped)
		}

		saved, changed := n.Save()
		if !changed {
			t.Fatalf("day %d: the counts were not saved", days)
		}
		n = newTestNotifier(Options{Node: "mx1", Saved: saved, Log: slog.New(slog.DiscardHandler)})
	}
}

// At whichever hour of the week the agent is installed, its first summary comes within nine days and misses no block.
func TestFirstWeeklySummaryIncludesFirstDay(t *testing.T) {
	for hour := range 7 * 24 {
		now := time.Date(2026, 12, 7, hour, 30, 0, 0, time.Local)
		w := weeklySummary{period: period{WeeklyCounts: WeeklyCounts{Blocked: 1}}}

		var m Message
		due := false
		for elapsed := time.Duration(0); !due && elapsed < 9*day; elapsed += 30 * time.Minute {
			m, due = w.takeDueSummary(now.Add(elapsed), noNextStep, noDryRun)
		}

		if !strings.Contains(m.Subject, " 1 blocked") {
			t.Errorf("installed at %v: got the subject %q, want one block", now, m.Subject)
		}
	}
}

func TestSummaryIncludesCountsOfEarlierRelease(t *testing.T) {
	monday := time.Date(2026, 12, 21, 7, 0, 30, 0, time.Local)
	saved := fmt.Sprintf(`{"week": {"dropped": 9, "blocked": 4, "let_in": 1, "spared": 2, "since": %q, "next": %q}}`,
		monday.Format(time.RFC3339), nextMonday(monday).Format(time.RFC3339))
	n := newTestNotifier(Options{Saved: []byte(saved), Log: slog.New(slog.DiscardHandler)})

	n.AddCounts(WeeklyCounts{Blocked: 1})
	s := n.Summary(monday.AddDate(0, 0, 3), Snapshot{})
	if s.Blocked != 5 || s.Dropped != 9 || s.Exempted != 2 {
		t.Errorf("Summary = %+v, want 5 blocked, 9 dropped and 2 exempted", s)
	}
	if !s.Since.Equal(monday) {
		t.Errorf("the summary starts at %v, want %v", s.Since, monday)
	}

	m, due := n.Week.takeDueSummary(monday.AddDate(0, 0, 7), noNextStep, noDryRun)
	if want := "weekly summary: 5 blocked, 1 manually unblocked"; !due || m.Subject != want {
		t.Errorf("takeDueSummary = %q, %t, want %q, true", m.Subject, due, want)
	}
}

func TestSummaryCountsLifts(t *testing.T) {
	day := period{WeeklyCounts: WeeklyCounts{Lifted: 2}}
	got := summarize([]period{day, day}, time.Time{}, noNextStep, noDryRun)
	if got.Lifted != 4 || !strings.Contains(strings.Join(got.Lines, "\n"), "4 blocks lifted") {
		t.Errorf("summary = %+v, want 4 lifted blocks in its field and its text", got)
	}
}

// The first day of an installation is in exactly one summary, whenever it begins and however late on Monday the summary
// is taken.
func TestFirstDayIsInOneWeeklySummary(t *testing.T) {
	monday := time.Date(2027, 1, 4, 0, 9, 0, 0, time.Local)
	for hour := range 7 * 24 {
		for _, interval := range []time.Duration{20 * time.Minute, time.Hour, 5 * time.Hour} {
			start := monday.Add(time.Duration(hour) * time.Hour)
			var w weeklySummary
			w.Blocked = 1

			reports := 0
			for now := start; now.Sub(start) < 16*day; now = now.Add(interval) {
				m, due := w.takeDueSummary(now, noNextStep, noDryRun)
				if due && strings.Contains(m.Subject, "1 blocked") {
					reports++
				}
			}
			if reports != 1 {
				t.Errorf("start %v, every %v: the block is in %d summaries, want 1", start, interval, reports)
			}
		}
	}
}
