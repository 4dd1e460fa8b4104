package anomaly

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

var (
	start = time.Date(2026, time.November, 2, 9, 0, 0, 0, time.UTC)
	home1 = netip.MustParseAddr("203.0.113.7")
)

const keep = 30 * 24 * time.Hour

// outbox writes messages with one recipient.
type outbox struct {
	b    *Detector
	n    uint64
	tool uint16
}

func (x *outbox) send(at time.Time, name string, from netip.Addr, to int, r maillog.Result) (Alarm, bool) {
	x.n++
	return x.b.Sent(&maillog.Outgoing{
		Time: at, Writer: maillog.ByLogin, Name: []byte(name), Client: from, Queue: fmt.Appendf(nil, "4Zk%dz", x.n), Message: x.n * 0x9e3779b97f4a7c15,
		To: uint64(to+1) * 0xff51afd7ed558ccd, Domain: 1, Result: r, Tool: x.tool,
	})
}

// live lets somebody write to five friends on each of some days.
func (x *outbox) live(t *testing.T, name string, days int) {
	t.Helper()
	for d := range days {
		for i := range 5 {
			if a, ok := x.send(start.AddDate(0, 0, d), name, home1, i, maillog.Sent); ok {
				t.Fatalf("day %d: %+v", d, a)
			}
		}
	}
}

// spam sends from a botnet until there is an alarm, at most 50 messages, of which two in five fail.
func (x *outbox) spam(at time.Time, name string) (Alarm, bool) {
	for i := range 50 {
		r := maillog.Sent
		if i%5 < 2 {
			r = maillog.Bounced
		}
		if a, ok := x.send(at.Add(time.Duration(i)*time.Second), name, netip.AddrFrom4([4]byte{byte(50 + i%9), 1, 1, 1}), 1000+int(x.n), r); ok {
			return a, true
		}
	}
	return Alarm{}, false
}

// TestAlarm: the alarm says what changed and names the messages, it comes once, and it ends when the account behaves.
func TestAlarm(t *testing.T) {
	x := outbox{b: New(Options{Keep: keep})}
	x.live(t, "anna", 12)
	at := start.AddDate(0, 0, 12)
	a, ok := x.spam(at, "anna")
	if !ok || a.Name != "anna" || len(a.Queue) < 3 || !strings.Contains(a.Text, "in an hour, usually up to 5; 100% of them new here; ") || !strings.Contains(a.Text, "new networks") {
		t.Fatalf("%v %+v", ok, a)
	}
	if _, ok := x.spam(at.Add(time.Minute), "anna"); ok || !x.b.Hacked(at, "Anna") {
		t.Error("a second alarm, or none any more")
	}
	if list := x.b.Alarms(at); len(list) != 1 || len(list[0].Queue) < 50 || len(x.b.Alarms(at)) != 0 {
		t.Errorf("%+v", list)
	}
	if m := x.b.About(at, "anna"); m == nil || m.Usual != 5 || m.Points < m.Limit || len(m.Signs) < 3 {
		t.Errorf("%+v", m)
	}
	for d := range 4 {
		for range shards / sweptAtOnce {
			x.b.Tick(at.AddDate(0, 0, d+1))
		}
	}
	if x.b.Hacked(at.AddDate(0, 0, 4), "anna") {
		t.Error("the alarm has no end")
	}
	if _, ok := x.spam(at.AddDate(0, 0, 5), "anna"); !ok {
		t.Error("the first attack has become a habit")
	}
}

// TestQueue: an alarm names the spam that waits in the queue, however much has been sent before, and what was deleted makes room for the rest.
func TestQueue(t *testing.T) {
	x := outbox{b: New(Options{Keep: keep})}
	x.live(t, "anna", 12)
	at := start.AddDate(0, 0, 12)
	x.spam(at, "anna")
	for i := range 1000 {
		x.send(at, "anna", home1, 5000+i, maillog.Sent)
	}
	first := x.n
	for i := range 3000 {
		x.send(at, "anna", home1, 10_000+i, maillog.Deferred)
	}
	ids := x.b.Alarms(at)[0].Queue
	if len(ids) != maxQueue || ids[maxQueue-1] != fmt.Sprintf("4Zk%dz", x.n) {
		t.Errorf("%d messages, the last is %s", len(ids), ids[len(ids)-1])
	}
	x.n = first
	for i := range 1000 { // the mail server tries the oldest again
		x.send(at.Add(time.Hour), "anna", home1, 10_000+i, maillog.Deferred)
	}
	if list := x.b.Alarms(at.Add(time.Hour)); len(list) != 1 || !slices.Contains(list[0].Queue, fmt.Sprintf("4Zk%dz", first+1)) {
		t.Error("those that were tried again are not named")
	}
}

// TestForget: nothing is left of an account that is forgotten, or that has been quiet for as long as data is kept.
func TestForget(t *testing.T) {
	x := outbox{b: New(Options{Keep: keep})}
	x.live(t, "anna", 3)
	x.live(t, "berta", 1)
	x.b.Forget("ANNA")
	if x.b.About(start, "anna") != nil || x.b.About(start, "berta") == nil {
		t.Error("the wrong one was forgotten")
	}
	for range shards / sweptAtOnce {
		x.b.Tick(start.Add(keep).AddDate(0, 0, 3))
	}
	if x.b.About(start, "berta") != nil {
		t.Error("berta is still known")
	}
	for i := range x.b.written.spans {
		if len(x.b.written.spans[i].Layers) > 0 && i != int(x.b.written.period%periods) {
			t.Error("recipients are still known")
		}
	}
}

// TestRestart: what was saved in parts is the same book again, and a damaged part costs only itself.
func TestRestart(t *testing.T) {
	x := outbox{b: New(Options{Keep: keep})}
	x.live(t, "anna", 12)
	x.live(t, "berta", 12)
	at := start.AddDate(0, 0, 12)
	if _, ok := x.spam(at, "anna"); !ok {
		t.Fatal("no alarm")
	}
	state := map[string][]byte{}
	save := func(b *Detector) {
		b.Save(func(name string, v []byte) {
			if state[name] = v; v == nil {
				delete(state, name)
			}
		})
	}
	save(x.b) // the alarm is in the first part
	restart := func() *Detector {
		b := New(Options{Keep: keep})
		if err := b.Restore(func(name string) []byte { return state[name] }, at); err != nil {
			t.Fatal(err)
		}
		return b
	}
	if !restart().Hacked(at, "anna") {
		t.Error("an alarm would come twice")
	}
	x.b.Hurry()
	save(x.b)
	y := outbox{b: restart(), n: x.n}
	if a, b := x.b.About(at, "berta"), y.b.About(at, "berta"); b == nil || a.Usual != b.Usual {
		t.Errorf("%+v, after the restart %+v", a, b)
	}
	if to := recipientOf(&maillog.Outgoing{To: 0xff51afd7ed558ccd}); !y.b.written.known(to) {
		t.Error("a friend is a stranger after the restart")
	}
	if _, ok := y.spam(at, "berta"); !ok {
		t.Error("no alarm after the restart")
	}
	for _, name := range slices.Sorted(maps.Keys(state)) {
		whole := state[name]
		for _, broken := range [][]byte{{}, whole[:1], whole[:len(whole)-1], append([]byte{9}, whole[1:]...)} {
			state[name] = broken
			b := New(Options{Keep: keep})
			_ = b.Restore(func(name string) []byte { return state[name] }, at)
			b.Tick(at)
		}
		state[name] = whole
	}
}

// TestBounds: a million accounts do not need more memory than Max, and those that send stay.
func TestBounds(t *testing.T) {
	x := outbox{b: New(Options{Keep: keep})}
	x.b.people.room = 8
	for i := range 2 * shards {
		x.send(start, fmt.Sprint("sender", i), home1, i, maillog.Sent)
	}
	for i := range 20 * shards {
		x.b.Login(fmt.Sprint("reader", i), home1, start.Add(time.Hour))
	}
	n, senders := 0, 0
	for i := range x.b.people.shards {
		for _, a := range x.b.people.shards[i].of {
			if n++; a.sender != nil {
				senders++
			}
		}
	}
	if n > 8*shards || senders < 2*shards*98/100 {
		t.Errorf("%d accounts, %d of %d senders", n, senders, 2*shards)
	}
}

// TestManyAtOnce: a hundred accounts are hacked in the same minute. They use the same networks and write to the same people, and do not vouch
// for each other.
func TestManyAtOnce(t *testing.T) {
	x := outbox{b: New(Options{Keep: keep})}
	const accounts = 100
	for i := range accounts {
		x.live(t, fmt.Sprint("user", i), 12)
	}
	found := map[string]bool{}
	for n := range 50 {
		for i := range accounts {
			r := maillog.Sent
			if n%4 == 0 {
				r = maillog.Bounced
			}
			from := netip.AddrFrom4([4]byte{byte(50 + (n+i)%9), 1, 1, 1})
			if a, ok := x.send(start.AddDate(0, 0, 12).Add(time.Duration(n)*time.Second), fmt.Sprint("user", i), from, 1000+n, r); ok {
				found[a.Name] = true
			}
		}
	}
	if len(found) != accounts {
		t.Errorf("found %d of %d", len(found), accounts)
	}
}

// TestDamagedOnce: the next Save replaces what is damaged, so that only one start tells of it.
func TestDamagedOnce(t *testing.T) {
	for _, name := range []string{shardName(7), siteName, chunk{span: todaySpan}.name()} {
		state := map[string][]byte{name: {9}}
		restore := func() (*Detector, error) {
			b := New(Options{Keep: keep})
			return b, b.Restore(func(name string) []byte { return state[name] }, start)
		}
		b, err := restore()
		if err == nil {
			t.Errorf("%s: damaged, and taken in", name)
		}
		b.Save(func(name string, v []byte) { state[name] = v })
		if _, err := restore(); err != nil {
			t.Errorf("%s: %v at the next start too", name, err)
		}
	}
}
