package accounts

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/month"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A synthetic month of 200 users who mistype and travel triggers no attack detection. At the end, every account that
// logged in is known.
func TestNoFalseAttackDetectedInSyntheticMonthOfLogs(t *testing.T) {
	testenv.Require(t, testenv.Slow)

	logs := month.New(month.Options{Seed: 1})
	tracker := New(365 * 24 * time.Hour)
	parser := maillog.New(maillog.Options{Seed: 1})

	var event maillog.Event
	var lastMinute int64
	failures := 0
	for _, line := range logs.Lines {
		if !parser.Parse([]byte(line), month.Start.AddDate(0, 1, 0), &event) {
			continue
		}
		if event.Kind == maillog.AuthFailure {
			failures += event.Count
		}

		result := tracker.Observe(&event, event.Time)
		if len(result.SourcesToBlock) > 0 || len(result.Cases) > 0 {
			t.Fatalf("Observe(%q) = %+v, want no block and no case", line, result)
		}

		// Tick once for each minute of the log, as the agent does.
		if minute := event.Time.Unix() / 60; minute != lastMinute {
			lastMinute = minute
			tracker.Tick(event.Time)
		}
	}

	if failures < 100 {
		t.Errorf("the log has %d failed logins, want at least 100", failures)
	}
	for _, login := range logs.Logins {
		if tracker.accounts.find(login) == nil {
			t.Errorf("account %s is unknown, want it to be known after its login", login)
		}
	}
}
