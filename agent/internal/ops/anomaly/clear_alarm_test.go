package anomaly

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// A club secretary mails 300 members, and every fifth address bounces. After an operator confirms that the owner sent
// it, the next mailing raises no alarm, whether to the same or to other recipients. If it was an attacker, the next
// mailing raises another alarm.
func TestClearAlarmUpdatesBaselineOnlyIfOwnerSentMail(t *testing.T) {
	mailing := func(x *testSender, at time.Time, first int) (alarmed bool) {
		for i := range 300 {
			r := maillog.Sent
			if i%5 == 4 {
				r = maillog.Bounced
			}
			if _, ok := x.send(at.Add(time.Duration(i)*2*time.Second), "anna", homeAddr, first+i, r); ok {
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
			x := testSender{detector: New(Options{Retention: testRetention})}
			x.buildBaseline(t, "anna", 12)
			at := testStart.AddDate(0, 0, 12)
			if !mailing(&x, at, 1000) {
				t.Fatal("the mailing raised no alarm")
			}
			now := at.Add(time.Hour)
			if !x.detector.ClearAlarm(now, owner, "Anna") || x.detector.IsCompromised(now, "anna") || x.detector.ClearAlarm(now, owner, "anna") {
				t.Error("the alarm was not cleared, or was cleared twice")
			}
			if got := mailing(&x, at.AddDate(0, 0, 7), next); got == owner {
				t.Errorf("cleared as owner: %v; alarm for a mailing to %s a week later: %v", owner, name, got)
			}
		}
	}
	for _, owner := range []bool{true, false} {
		x := testSender{detector: New(Options{Retention: testRetention})}
		x.buildBaseline(t, "anna", 12)
		at := testStart.AddDate(0, 0, 12)
		for range 5 {
			x.spam(at, "anna")
		}
		x.detector.ClearAlarm(at.Add(time.Hour), owner, "anna")
		if _, ok := x.spam(at.AddDate(0, 0, 7), "anna"); ok == owner {
			t.Errorf("mail from many networks, cleared as owner: %v; alarm a week later: %v", owner, ok)
		}
	}
}

// A shard in format version 1, which has no mail clients, is restored completely.
func TestRestoreReadsShardVersion1(t *testing.T) {
	x := testSender{detector: New(Options{Retention: testRetention})}
	x.buildBaseline(t, "anna", 12)
	var was shard
	for i := range x.detector.accounts.shards {
		if s := &x.detector.accounts.shards[i]; len(s.accounts) > 0 {
			old := []byte{1}
			for key, a := range s.accounts {
				old = appendBinary(appendBinary(old, &storedAccount{key, a.networks, a.firstSeen, a.lastSeen, true}), a.sender)
			}
			if !was.restore(old) || len(was.accounts) != 1 || len(s.accounts) != 1 {
				t.Fatalf("restored %d of %d accounts", len(was.accounts), len(s.accounts))
			}
			for key, a := range s.accounts {
				if got := was.accounts[key]; got.networks != a.networks || got.firstSeen != a.firstSeen || *got.sender != *a.sender {
					t.Errorf("%+v, want %+v", got, a)
				}
			}
		}
	}
	if len(was.accounts) == 0 {
		t.Error("anna was not stored")
	}
}

// Webmail sends all mail with one client from one address. An attacker who uses it is detected as early as if the
// client were unknown.
func TestCompromisedWebmailAccountIsDetected(t *testing.T) {
	for client, maxMessages := range map[string]int{"127.0.0.1": 150, "10.0.0.7": 150, "::ffff:10.0.0.7": 150, "203.0.113.7": 700} {
		x := testSender{detector: New(Options{Retention: testRetention}), mailClient: 7}
		from := netip.MustParseAddr(client)
		for d := range 12 {
			for i := range 5 {
				x.send(testStart.AddDate(0, 0, d), "anna", from, i, maillog.Sent)
			}
		}
		n := 0
		found := false
		for ; n < 1000 && !found; n++ {
			r := maillog.Sent
			if n%4 == 3 {
				r = maillog.Bounced
			}
			_, found = x.send(testStart.AddDate(0, 0, 12).Add(time.Duration(n)*time.Second), "anna", from, 1000+n, r)
		}
		if !found || n > maxMessages || maxMessages > 150 && n < 500 {
			t.Errorf("from %s, after %d messages: detected = %v", client, n, found)
		}
	}
}
