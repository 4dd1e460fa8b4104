package score

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestWasFirstOfDay checks that the first accepted message and the first login of each day are flagged, even if an
// older log is read after a newer one.
func TestWasFirstOfDay(t *testing.T) {
	s := New(DefaultConfig())
	src := netip.MustParseAddr("192.0.2.1")
	today := time.Date(2026, 12, 20, 10, 0, 0, 0, time.UTC)

	// isFirst observes an event at an offset from today. It is read today if live is true, and otherwise at once.
	isFirst := func(e maillog.Event, day, hour int, live bool) bool {
		e.Source = src
		e.Time = today.Add(time.Duration(24*day+hour) * time.Hour)
		now := today
		if !live {
			now = e.Time
		}
		s.Observe(&e, now)
		return s.WasFirstOfDay()
	}

	mail := maillog.Event{Kind: maillog.Delivered}
	rejected := maillog.Event{Kind: maillog.UnknownRecipient}
	login := func(user uint64) maillog.Event { return maillog.Event{Kind: maillog.AuthSuccess, User: user << 56} }
	for i, tt := range []struct {
		e     maillog.Event
		day   int
		hour  int
		live  bool
		first bool
	}{
		{mail, -9, 0, false, true},
		{mail, -9, 1, false, false},
		{mail, -8, 0, false, true},

		// An older log file starts here.
		{mail, -9, 2, false, true},
		{mail, -9, 3, false, false},

		{login(1), -2, 0, true, true},
		{login(1), -2, 1, true, false},
		{login(2), -2, 1, true, true},
		{mail, -2, 2, true, true},
		{mail, -5, 0, true, true},
		{mail, -2, 3, true, false},
		{login(1), 0, -1, true, true},
		{mail, 0, 0, true, true},
	} {
		if got := isFirst(tt.e, tt.day, tt.hour, tt.live); got != tt.first {
			t.Errorf("event %d: WasFirstOfDay() = %t, want %t", i, got, tt.first)
		}
	}

	isFirst(rejected, 1, 0, false)
	if !isFirst(mail, 1, 1, false) {
		t.Error("first message of a day that began with an offence: WasFirstOfDay() = false, want true")
	}

	isFirst(maillog.Event{Kind: maillog.SpamReject, RevokesDelivery: true}, 1, 2, false)
	if !isFirst(mail, 1, 3, false) {
		t.Error("message after a revoked one: WasFirstOfDay() = false, want true")
	}
}
