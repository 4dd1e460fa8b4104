package notify

import (
	"strings"
	"testing"
	"time"
)

func TestWeeklySummaryListsSelfDelistedSenders(t *testing.T) {
	now := time.Date(2026, 12, 21, 12, 0, 0, 0, time.Local)
	var w weeklySummary
	w.summaryIfDue(now, "")
	w.SelfDelisted = []string{"192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4", "192.0.2.5", "2001:db8:1:2::/64"}
	m, due := w.summaryIfDue(now.AddDate(0, 0, 7), "")
	if text := strings.Join(m.Lines, "\n"); !due || !strings.Contains(text, "6 unblocked through the self-service page:\n192.0.2.1, 192.0.2.2, 192.0.2.3, 192.0.2.4, 192.0.2.5\n2001:db8:1:2::/64") {
		t.Errorf("%v\n%s", due, text)
	}
	if w.SelfDelisted != nil {
		t.Error("the delistings were not reset for the next week")
	}
}
