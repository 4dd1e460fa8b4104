package abusereport

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/fetch"
	"github.com/mxshield/mxshield/agent/lib/retry"
)

// freeAccount is a ReportService that accepts five withdrawals a day.
type freeAccount struct {
	now      func() time.Time
	failures map[netip.Addr]error // results of withdrawals

	reported, withdrawn []netip.Addr
	requestsByDay       map[time.Time]int // of withdrawals
}

func (a *freeAccount) Report(_ context.Context, report *IPReport) error {
	a.reported = append(a.reported, report.Source)
	return nil
}

func (a *freeAccount) Withdraw(_ context.Context, source netip.Addr) error {
	today := a.now().Truncate(24 * time.Hour)
	a.requestsByDay[today]++
	if a.requestsByDay[today] > 5 {
		return &fetch.RetryAfterError{Until: today.Add(24 * time.Hour)}
	}
	if err := a.failures[source]; err != nil {
		return err
	}
	a.withdrawn = append(a.withdrawn, source)
	return nil
}

// unblockReported returns an outbox that has reported n sources, all of which are then unblocked for an hour.
func unblockReported(t *testing.T, n int) (*testOutbox, *freeAccount) {
	account := &freeAccount{requestsByDay: map[time.Time]int{}}
	o := newTestOutbox(account)
	o.now = time.Date(2026, 12, 23, 1, 0, 0, 0, time.UTC)
	account.now = func() time.Time { return o.now }

	for i := range n {
		o.add(i)
	}
	o.advance(t, time.Hour)

	unblocked := slices.Clone(account.reported)
	end := o.now.Add(time.Hour)
	o.policy.UnblockedSince = func(source netip.Addr, _ time.Time) bool {
		return o.now.Before(end) && slices.Contains(unblocked, source)
	}
	return o, account
}

func TestWithdrawalsBeyondDailyLimitStayQueued(t *testing.T) {
	const sources = 17
	o, account := unblockReported(t, sources)
	o.advance(t, time.Hour)
	o.restart(t, account, o.policy)

	s := o.Status(o.now)
	if len(s.Withdrawals) != sources-5 || s.WithdrawalProblem != rateLimitProblem || s.WithdrawalsFail {
		t.Errorf("status = %+v, want %d withdrawals that wait for the rate limit", s, sources-5)
	}

	// A day later, another source is reported at once. One whose withdrawal is queued is not.
	o.advance(t, 25*time.Hour)
	o.add(sources - 1)
	o.add(sources)
	o.advance(t, 10*time.Minute)
	if got, want := account.reported[sources:], offender(sources, o.now).Source; len(got) != 1 || got[0] != want {
		t.Errorf("new reports = %v, want only %s", got, want)
	}

	o.advance(t, 3*24*time.Hour)
	if want := account.reported[:sources]; !slices.Equal(account.withdrawn, want) {
		t.Errorf("withdrawn = %v, want %v", account.withdrawn, want)
	}
	for day, requests := range account.requestsByDay {
		if requests > 6 {
			t.Errorf("%d requests on %s, want none after the first that exceeds the limit", requests, day)
		}
	}
	if s := o.Status(o.now); len(s.Withdrawals) > 0 || s.WithdrawalProblem != "" {
		t.Errorf("final status = %+v, want no withdrawals", s)
	}
}

func TestFailedWithdrawalIsShownAndDoesNotStopOthers(t *testing.T) {
	o, account := unblockReported(t, 3)
	failing, invalid, accepted := account.reported[0], account.reported[1], account.reported[2]
	account.failures = map[netip.Addr]error{
		failing: errors.New("AbuseIPDB returned 500"),
		invalid: retry.Permanent(errors.New("AbuseIPDB rejected the request")),
	}
	var rejected []netip.Addr
	o.policy.OnWithdrawalRejected = func(source netip.Addr) { rejected = append(rejected, source) }

	o.advance(t, 8*time.Minute)

	s := o.Status(o.now)
	if !slices.Equal(s.Withdrawals, []netip.Addr{failing}) || !s.WithdrawalsFail {
		t.Errorf("status = %+v, want a failing withdrawal for %s", s, failing)
	}
	if !slices.Equal(rejected, []netip.Addr{invalid}) {
		t.Errorf("rejected = %v, want %s", rejected, invalid)
	}
	if !slices.Equal(account.withdrawn, []netip.Addr{accepted}) {
		t.Errorf("withdrawn = %v, want %s", account.withdrawn, accepted)
	}
}
