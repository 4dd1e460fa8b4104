package pipeline

import (
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestBackfillBudget(t *testing.T) {
	const day = 24 * time.Hour
	for _, tt := range []struct {
		name         string
		logPeriod    time.Duration
		hourCost     time.Duration // time to read one hour of the log
		pause        time.Duration // for which the process is suspended at the start
		wantComplete time.Duration // newest period of which nothing may be skipped
		wantWithin   time.Duration
	}{
		{"fast host", 14 * day, 100 * time.Millisecond, 0, 14 * day, backfillTarget},
		{"suspended host", 14 * day, 100 * time.Millisecond, time.Minute, 14 * day, 2 * time.Minute},
		{"slow host", 14 * day, 200 * time.Millisecond, 0, 5 * day, 45 * time.Second},
		{"very slow host", 14 * day, 2 * time.Second, 0, 47 * time.Hour, 150 * time.Second},
		{"log of two years", 730 * day, 50 * time.Millisecond, 0, 13 * day, backfillTarget},
	} {
		t.Run(tt.name, func(t *testing.T) {
			budget := backfillBudget{samples: map[string]speedSample{}}
			start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
			budget.advance("log", start.Add(-tt.logPeriod), start)

			now := start.Add(tt.pause)
			var skipped time.Duration // of the last 14 days
			for age := tt.logPeriod; age > 0; age -= time.Hour {
				lineTime := start.Add(-age)
				limit := budget.advance("log", lineTime, now)
				switch {
				case !lineTime.Before(limit):
					now = now.Add(tt.hourCost)
				case age <= tt.wantComplete:
					t.Fatalf("skipped a line of age %v, want all of the last %v", age, tt.wantComplete)
				case age <= 14*day:
					skipped += time.Hour
				}
			}

			if took := now.Sub(start); took > tt.wantWithin {
				t.Errorf("reading took %v, want at most %v", took, tt.wantWithin)
			}
			if got := budget.omitted.Period; (got - skipped).Abs() > 4*time.Hour {
				t.Errorf("%v is reported as skipped, want about %v", got, skipped)
			}
			if notes := budget.omitted.notes(now.Add(14 * day)); len(notes) > 0 {
				t.Errorf("the notes after 14 days are %q, want none", notes)
			}
		})
	}
}

func TestBudgetMeasuresLogBeforeSkippingIt(t *testing.T) {
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	budget := backfillBudget{spent: backfillTarget - time.Second, samples: map[string]speedSample{}}
	if limit := budget.advance("second log", now.AddDate(0, 0, -10), now); !limit.IsZero() {
		t.Errorf("the first line of a log sets the limit %v, want none", limit)
	}
}

func TestBudgetIgnoresSpeedOfSkippedLines(t *testing.T) {
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	want := omissions{Before: now.AddDate(0, 0, -7)}
	budget := backfillBudget{omitted: want, spent: backfillGrace, samples: map[string]speedSample{}}

	lineTime := now.AddDate(0, 0, -10)
	budget.advance("log", lineTime, now)
	budget.advance("log", lineTime, now.Add(speedInterval))
	if budget.omitted != want {
		t.Errorf("the omissions are %+v, want %+v", budget.omitted, want)
	}
}
