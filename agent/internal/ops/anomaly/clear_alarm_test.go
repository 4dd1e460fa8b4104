package anomaly

import (
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A club secretary mails 300 members, and every fifth address bounces. After an operator confirms that the owner sent
// it, the next mailing raises no alarm, whether to the same or to other recipients. If it was an attacker, the next
// mailing raises another alarm.
func TestClearAlarmUpdatesBaselineOnlyIfOwnerSentMail(t *testing.T) {
	mailing := func(s *testSender, at time.Time, first int) (alarmed bool) {
		for i := range 300 {
			sentAt := at.Add(time.Duration(i) * 2 * time.Second)
			if _, ok := s.send(sentAt, "anna", homeAddr, first+i, bounceEvery(5, i)); ok {
				alarmed = true
			}
		}
		return alarmed
	}

	for _, owner := range []bool{true, false} {
		for name, next := range map[string]int{"the same": 1000, "others": 5000} {
			if !owner && next == 1000 {
				continue // recipients from before the alarm have become known
			}

			s := testSender{detector: New(Options{Retention: testRetention})}
			s.buildBaseline(t, "anna", 12)
			at := testStart.AddDate(0, 0, 12)
			if !mailing(&s, at, 1000) {
				t.Fatal("the mailing raised no alarm")
			}

			now := at.Add(time.Hour)
			if !s.detector.ClearAlarm(now, owner, "Anna") {
				t.Error("ClearAlarm = false, want true")
			}
			if s.detector.IsCompromised(now, "anna") {
				t.Error("IsCompromised after ClearAlarm = true, want false")
			}
			if s.detector.ClearAlarm(now, owner, "anna") {
				t.Error("second ClearAlarm = true, want false")
			}

			if got := mailing(&s, at.AddDate(0, 0, 7), next); got == owner {
				t.Errorf("cleared as owner: %t; alarm for a later mailing to %s = %t, want %t", owner, name, got, !owner)
			}
		}
	}

	// The same holds for mail from many networks.
	for _, owner := range []bool{true, false} {
		s := testSender{detector: New(Options{Retention: testRetention})}
		s.buildBaseline(t, "anna", 12)
		at := testStart.AddDate(0, 0, 12)

		for range 5 {
			s.spam(at, "anna")
		}

		s.detector.ClearAlarm(at.Add(time.Hour), owner, "anna")
		if _, ok := s.spam(at.AddDate(0, 0, 7), "anna"); ok == owner {
			t.Errorf("cleared as owner: %t; alarm for later mail from many networks = %t, want %t", owner, ok, !owner)
		}
	}
}

// A shard in format version 1, which has no mail clients, is restored completely.
func TestRestoreReadsShardVersion1(t *testing.T) {
	s := testSender{detector: New(Options{Retention: testRetention})}
	s.buildBaseline(t, "anna", 12)
	key := s.detector.accountKey(maillog.ByLogin, "anna")
	want := s.detector.accounts.find(key)
	if want == nil {
		t.Fatal("anna has no account")
	}
	record := appendBinary([]byte{1}, &storedAccount{key, want.networks, want.firstSeen, want.lastSeen, true})
	record = appendBinary(record, want.sender)

	var restored shard
	if !restored.restore(record) {
		t.Fatal("restore = false, want true")
	}

	if diff := cmp.Diff(map[uint64]*account{key: want}, restored.accounts, cmp.AllowUnexported(account{})); diff != "" {
		t.Errorf("restored accounts mismatch (-want +got):\n%s", diff)
	}
}

// Webmail sends all mail with one client from one address. An attacker who uses it is detected as early as if the
// client were unknown.
func TestCompromisedWebmailAccountIsDetected(t *testing.T) {
	for _, tt := range []struct {
		client                   string
		minMessages, maxMessages int
	}{
		{"127.0.0.1", 0, 150},
		{"10.0.0.7", 0, 150},
		{"::ffff:10.0.0.7", 0, 150},
		{"203.0.113.7", 500, 700}, // not webmail, so the mail client is known
	} {
		s := testSender{detector: New(Options{Retention: testRetention}), mailClient: 7}
		from := netip.MustParseAddr(tt.client)
		for d := range 12 {
			for i := range 5 {
				s.send(testStart.AddDate(0, 0, d), "anna", from, i, maillog.Sent)
			}
		}

		n := 0
		found := false
		for ; n < 1000 && !found; n++ {
			at := testStart.AddDate(0, 0, 12).Add(time.Duration(n) * time.Second)
			_, found = s.send(at, "anna", from, 1000+n, bounceEvery(4, n))
		}

		if !found || n < tt.minMessages || n > tt.maxMessages {
			t.Errorf("from %s: detected = %t after %d messages, want detection after %d to %d",
				tt.client, found, n, tt.minMessages, tt.maxMessages)
		}
	}
}
