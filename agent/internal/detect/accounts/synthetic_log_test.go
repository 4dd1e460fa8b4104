package accounts

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/month"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// A synthetic month of 200 users who mistype and travel triggers no attack detection. At the end, every account that
// logged in is known.
func TestNoFalseAttackDetectedInSyntheticMonthOfLogs(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	for _, o := range []month.Options{{Seed: 1}} {
		m := month.New(o)
		b := New(365 * 24 * time.Hour)
		p := maillog.New(maillog.Options{Seed: 1})
		var e maillog.Event
		minute := int64(0)
		failures := 0
		for _, line := range m.Lines {
			if !p.Parse([]byte(line), month.Start.AddDate(0, 1, 0), &e) {
				continue
			}
			if e.Kind == maillog.AuthFailure {
				failures += e.Count
			}
			if result := b.Observe(&e, e.Time); len(result.SourcesToBlock)+len(result.Cases) > 0 {
				t.Fatalf("%s: %+v", line, result)
			}
			if now := e.Time.Unix() / 60; now != minute {
				minute = now
				b.Tick(e.Time)
			}
		}
		missing := 0
		for _, login := range m.Logins {
			if b.accounts.find(login) == nil {
				missing++
			}
		}
		if missing > 0 || failures < 100 {
			t.Errorf("%d of %d accounts are missing; %d logins failed", missing, len(m.Logins), failures)
		}
	}
}
