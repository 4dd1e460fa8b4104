package score

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// TestWasFirstOfDay checks that the first accepted message and the first login of each day are flagged, even if an
// older log is read after a newer one.
func TestWasFirstOfDay(t *testing.T) {
	s := New(DefaultConfig())
	today := time.Date(2026, 12, 20, 10, 0, 0, 0, time.UTC)
	daysAgo := func(days int) time.Time { return today.AddDate(0, 0, -days) }

	// The names differ in their upper bits, which are all that a source remembers of them.
	aliceLogin := maillog.Event{Kind: maillog.AuthSuccess, User: 1 << 56}
	bobLogin := maillog.Event{Kind: maillog.AuthSuccess, User: 2 << 56}
	mail := maillog.Event{Kind: maillog.Delivered}

	for _, step := range []struct {
		name      string
		event     maillog.Event
		at        time.Time
		readToday bool // otherwise, the clock shows the time of the event
		want      bool
	}{
		{name: "first message", event: mail, at: daysAgo(9), want: true},
		{name: "second message", event: mail, at: daysAgo(9).Add(time.Hour), want: false},
		{name: "message on the next day", event: mail, at: daysAgo(8), want: true},

		{name: "first message of an older log", event: mail, at: daysAgo(9).Add(2 * time.Hour), want: true},
		{name: "second message of that log", event: mail, at: daysAgo(9).Add(3 * time.Hour), want: false},

		{name: "first login", event: aliceLogin, at: daysAgo(2), readToday: true, want: true},
		{name: "same user", event: aliceLogin, at: daysAgo(2).Add(time.Hour), readToday: true, want: false},
		{name: "other user", event: bobLogin, at: daysAgo(2).Add(time.Hour), readToday: true, want: true},
		{name: "message after logins", event: mail, at: daysAgo(2).Add(2 * time.Hour), readToday: true, want: true},
		{name: "message of an earlier day", event: mail, at: daysAgo(5), readToday: true, want: true},
		{name: "back on the later day", event: mail, at: daysAgo(2).Add(3 * time.Hour), readToday: true, want: false},
		{name: "today's login", event: aliceLogin, at: today.Add(-time.Hour), readToday: true, want: true},
		{name: "today's message", event: mail, at: today, readToday: true, want: true},
	} {
		e := step.event
		e.Source = src
		e.Time = step.at
		now := step.at
		if step.readToday {
			now = today
		}

		result := s.ObserveInto(&e, now, new(Verdict))

		if got := result.IsFirstOfDay; got != step.want {
			t.Errorf("%s: IsFirstOfDay = %t, want %t", step.name, got, step.want)
		}
	}
}

func TestMessageIsFirstOfDayThatBeganWithOffence(t *testing.T) {
	srv := newServer()
	srv.observe(maillog.Event{Kind: maillog.Delivered})
	srv.wait(day)

	srv.observe(maillog.Event{Kind: maillog.UnknownRecipient})
	srv.wait(time.Hour)
	srv.observe(maillog.Event{Kind: maillog.Delivered})

	wantEqual(t, "IsFirstOfDay", srv.last.IsFirstOfDay, true)
}

func TestMessageAfterRevokedOneIsFirstOfDay(t *testing.T) {
	srv := newServer()
	srv.observe(maillog.Event{Kind: maillog.Delivered})
	srv.observe(maillog.Event{Kind: maillog.SpamReject, RevokesDelivery: true})

	srv.wait(time.Hour)
	srv.observe(maillog.Event{Kind: maillog.Delivered})

	wantEqual(t, "IsFirstOfDay", srv.last.IsFirstOfDay, true)
}
