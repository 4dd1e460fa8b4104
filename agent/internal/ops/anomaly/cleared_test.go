package anomaly

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestClear: a club's secretary writes to 300 members, of whom every fifth has moved. Once somebody has said that it was her, the next mailing is no alarm, neither
// to the same people nor to others. If it was a thief, the same is one again.
func TestClear(t *testing.T) {
	mailing := func(x *outbox, at time.Time, first int) (alarmed bool) {
		for i := range 300 {
			r := maillog.Sent
			if i%5 == 4 {
				r = maillog.Bounced
			}
			if _, ok := x.send(at.Add(time.Duration(i)*2*time.Second), "anna", home1, first+i, r); ok {
				alarmed = true
			}
		}
		return alarmed
	}
	for _, owner := range []bool{true, false} {
		for name, next := range map[string]int{"the same": 1000, "others": 5000} {
			if !owner && next == 1000 {
				continue // whom a thief wrote to before the alarm, he may write to again
			}
			x := outbox{b: New(Options{Keep: keep})}
			x.live(t, "anna", 12)
			at := start.AddDate(0, 0, 12)
			if !mailing(&x, at, 1000) {
				t.Fatal("the mailing is no alarm")
			}
			now := at.Add(time.Hour)
			if !x.b.Clear(now, owner, "Anna") || x.b.Hacked(now, "anna") || x.b.Clear(now, owner, "anna") {
				t.Error("the alarm does not end, or ends twice")
			}
			if got := mailing(&x, at.AddDate(0, 0, 7), next); got == owner {
				t.Errorf("it was her: %v; a week later, to %s: %v", owner, name, got)
			}
		}
	}
	for _, owner := range []bool{true, false} {
		x := outbox{b: New(Options{Keep: keep})}
		x.live(t, "anna", 12)
		at := start.AddDate(0, 0, 12)
		for range 5 {
			x.spam(at, "anna")
		}
		x.b.Clear(at.Add(time.Hour), owner, "anna")
		if _, ok := x.spam(at.AddDate(0, 0, 7), "anna"); ok == owner {
			t.Errorf("a service with many addresses that she has hired: %v, an alarm a week later: %v", owner, ok)
		}
	}
}

// TestShardVersion1: what a release stored that knew no tools opens whole.
func TestShardVersion1(t *testing.T) {
	x := outbox{b: New(Options{Keep: keep})}
	x.live(t, "anna", 12)
	var was shard
	for i := range x.b.people.shards {
		if s := &x.b.people.shards[i]; len(s.of) > 0 {
			old := []byte{1}
			for key, a := range s.of {
				old = pack(pack(old, &stored{key, a.homes, a.born, a.seen, true}), a.sender)
			}
			if !was.restore(old) || len(was.of) != 1 || len(s.of) != 1 {
				t.Fatalf("%d accounts of %d", len(was.of), len(s.of))
			}
			for key, a := range s.of {
				if got := was.of[key]; got.homes != a.homes || got.born != a.born || *got.sender != *a.sender {
					t.Errorf("%+v, want %+v", got, a)
				}
			}
		}
	}
	if len(was.of) == 0 {
		t.Error("anna was not stored")
	}
}

// TestWebmailThief: webmail writes each mail with one program, from one address. A thief in there is found as early as if nothing were known of programs.
func TestWebmailThief(t *testing.T) {
	for client, most := range map[string]int{"127.0.0.1": 150, "10.0.0.7": 150, "::ffff:10.0.0.7": 150, "203.0.113.7": 700} {
		x, from := outbox{b: New(Options{Keep: keep}), tool: 7}, netip.MustParseAddr(client)
		for d := range 12 {
			for i := range 5 {
				x.send(start.AddDate(0, 0, d), "anna", from, i, maillog.Sent)
			}
		}
		n, found := 0, false
		for ; n < 1000 && !found; n++ {
			r := maillog.Sent
			if n%4 == 3 {
				r = maillog.Bounced
			}
			_, found = x.send(start.AddDate(0, 0, 12).Add(time.Duration(n)*time.Second), "anna", from, 1000+n, r)
		}
		if !found || n > most || most > 150 && n < 500 {
			t.Errorf("from %s he is found after %d messages: %v", client, n, found)
		}
	}
}
