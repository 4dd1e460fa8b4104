package notify

import (
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestWeeklySummaryListsSelfDelistedSenders(t *testing.T) {
	now := time.Date(2026, 12, 21, 12, 0, 0, 0, time.Local)
	var w weeklySummary
	w.summaryIfDue(now, "", false)
	w.SelfDelisted = []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5", "2001:db8:1:2::/64"}

	m, due := w.summaryIfDue(now.AddDate(0, 0, 7), "", false)
	if !due {
		t.Fatal("no summary is due after a week")
	}
	const want = "6 unblocked through the self-service page:\n" +
		"192.0.2.1, 192.0.2.2, 192.0.2.3, 192.0.2.4, 192.0.2.5\n2001:db8:1:2::/64"
	if text := m.Text(); !strings.Contains(text, want) {
		t.Errorf("summary = %q, want it to contain %q", text, want)
	}
	if w.SelfDelisted != nil {
		t.Error("the delistings were not reset for the next week")
	}
}

func TestSummaryCoversLastWeekWithoutRecipients(t *testing.T) {
	start := time.Date(2026, 12, 2, weeklySummaryHour, 0, 0, 0, time.Local)
	n := New(Options{Node: "mx1", Log: slog.New(slog.DiscardHandler)})
	for days := range 20 {
		now := start.AddDate(0, 0, days)
		n.Update(now, Snapshot{DroppedPackets: uint64(1000 * days)})
		n.Save()
		n.RecordBlock(netip.MustParsePrefix("192.0.2.1/32"), now, false)
		s := n.Summary(now, Snapshot{DroppedPackets: uint64(1000*days + 5)})

		// The summary has today and the seven days before it, whichever day of the week it is.
		if want := uint64(min(days+1, 8)); s.Blocked != want || s.Dropped%1000 != 5 || s.Dropped > 8005 {
			t.Fatalf("day %d: got %d blocked and %d dropped, want %d blocked", days, s.Blocked, s.Dropped, want)
		}

		saved, changed := n.Save()
		if !changed {
			t.Fatalf("day %d: the counts were not saved", days)
		}
		n = New(Options{Node: "mx1", Saved: saved, Log: slog.New(slog.DiscardHandler)})
	}
}

func TestFirstWeeklySummaryIncludesFirstDay(t *testing.T) {
	for hour := range 7 * 24 {
		now := time.Date(2026, 12, 7, hour, 30, 0, 0, time.Local)
		w := weeklySummary{period: period{WeeklyCounts: WeeklyCounts{Blocked: 1}}}
		m, due := w.summaryIfDue(now, "", false)
		for i := 1; !due && i < 9*24*2; i++ {
			m, due = w.summaryIfDue(now.Add(time.Duration(i)*30*time.Minute), "", false)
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
	n := New(Options{Saved: []byte(saved), Log: slog.New(slog.DiscardHandler)})

	n.AddCounts(WeeklyCounts{Blocked: 1})
	s := n.Summary(monday.AddDate(0, 0, 3), Snapshot{})
	if s.Blocked != 5 || s.Dropped != 9 || s.Exempted != 2 {
		t.Errorf("Summary = %+v, want 5 blocked, 9 dropped and 2 exempted", s)
	}
	if !s.Since.Equal(monday) {
		t.Errorf("the summary starts at %v, want %v", s.Since, monday)
	}

	m, due := n.weeklySummary.summaryIfDue(monday.AddDate(0, 0, 7), "", false)
	if want := "weekly summary: 5 blocked, 1 manually unblocked"; !due || m.Subject != want {
		t.Errorf("summaryIfDue = %q, %t, want %q, true", m.Subject, due, want)
	}
}

func TestSummaryCountsLifts(t *testing.T) {
	day := period{WeeklyCounts: WeeklyCounts{Lifted: 2}}
	got := sum([]period{day, day}, time.Time{}, "", false)
	if got.Lifted != 4 || !strings.Contains(strings.Join(got.Lines, "\n"), "4 blocks lifted") {
		t.Errorf("summary = %+v, want 4 lifted blocks in its field and its text", got)
	}
}
