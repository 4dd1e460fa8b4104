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
	testStart = time.Date(2026, time.November, 2, 9, 0, 0, 0, time.UTC)
	homeAddr  = netip.MustParseAddr("203.0.113.7")
)

const testRetention = 30 * 24 * time.Hour

// A testSender feeds single-recipient messages to a Detector.
type testSender struct {
	detector     *Detector
	messageCount uint64
	mailClient   uint16
}

func (x *testSender) send(at time.Time, name string, from netip.Addr, to int, r maillog.Result) (Alarm, bool) {
	x.messageCount++
	return x.detector.ObserveDelivery(&maillog.Outgoing{
		Time:       at,
		SenderKind: maillog.ByLogin,
		Name:       []byte(name),
		Client:     from,
		QueueID:    fmt.Appendf(nil, "4Zk%dz", x.messageCount),
		Message:    x.messageCount * 0x9e3779b97f4a7c15,
		To:         uint64(to+1) * 0xff51afd7ed558ccd,
		Domain:     1,
		Result:     r,
		MUAHash:    x.mailClient,
	})
}

// buildBaseline sends mail to the same five recipients on each of the given number of days.
func (x *testSender) buildBaseline(t *testing.T, name string, days int) {
	t.Helper()
	for d := range days {
		for i := range 5 {
			if a, ok := x.send(testStart.AddDate(0, 0, d), name, homeAddr, i, maillog.Sent); ok {
				t.Fatalf("day %d: %+v", d, a)
			}
		}
	}
}

// spam sends up to 50 messages from a botnet, stopping at the first alarm. Two in five bounce.
func (x *testSender) spam(at time.Time, name string) (Alarm, bool) {
	for i := range 50 {
		r := maillog.Sent
		if i%5 < 2 {
			r = maillog.Bounced
		}
		if a, ok := x.send(at.Add(time.Duration(i)*time.Second), name, netip.AddrFrom4([4]byte{byte(50 + i%9), 1, 1, 1}), 1000+int(x.messageCount), r); ok {
			return a, true
		}
	}
	return Alarm{}, false
}

// Scripts compare the "sign" values in JSON, so they must stay as released.
func TestSignalNamesAreStable(t *testing.T) {
	for s, want := range [numSignals]string{
		sigNewRecipient: "strangers", sigDeliveryFailure: "failures", sigRoamingRecipient: "strangers from a new network",
		sigNewProvider: "new networks", sigNewNetwork: "other networks", sigUnusualHour: "unusual hour", sigHighVolume: "many recipients",
	} {
		if got := signalModel[s].name; got != want {
			t.Errorf("name of signal %d = %q, want %q", s, got, want)
		}
	}
}

// An alarm describes the change and lists the messages. It is raised once, and ends when the abuse stops.
func TestAlarmIsRaisedOnceAndExpires(t *testing.T) {
	x := testSender{detector: New(Options{Retention: testRetention})}
	x.buildBaseline(t, "anna", 12)
	at := testStart.AddDate(0, 0, 12)
	a, ok := x.spam(at, "anna")
	if !ok || a.Name != "anna" || len(a.QueueIDs) < 3 || !strings.Contains(a.Text, "in one hour, usually at most 5; 100% new recipients; ") || !strings.Contains(a.Text, "new networks") {
		t.Fatalf("%v %+v", ok, a)
	}
	if _, ok := x.spam(at.Add(time.Minute), "anna"); ok || !x.detector.IsCompromised(at, "Anna") {
		t.Error("the alarm was raised twice or is no longer active")
	}
	if list := x.detector.UpdatedAlarms(at); len(list) != 1 || len(list[0].QueueIDs) < 50 || len(x.detector.UpdatedAlarms(at)) != 0 {
		t.Errorf("%+v", list)
	}
	if m := x.detector.MailStats(at, "anna"); m == nil || m.Usual != 5 || m.Points < m.Limit || len(m.Signs) < 3 {
		t.Errorf("%+v", m)
	}
	for d := range 4 {
		for range numShards / shardsPerTick {
			x.detector.Tick(at.AddDate(0, 0, d+1))
		}
	}
	if x.detector.IsCompromised(at.AddDate(0, 0, 4), "anna") {
		t.Error("the alarm did not end")
	}
	if _, ok := x.spam(at.AddDate(0, 0, 5), "anna"); !ok {
		t.Error("the first attack became part of the baseline")
	}
}

// An alarm lists the spam that is still queued, however much was delivered before. Messages that the MTA retries are
// listed again.
func TestAlarmListsQueuedMessages(t *testing.T) {
	x := testSender{detector: New(Options{Retention: testRetention})}
	x.buildBaseline(t, "anna", 12)
	at := testStart.AddDate(0, 0, 12)
	x.spam(at, "anna")
	for i := range 1000 {
		x.send(at, "anna", homeAddr, 5000+i, maillog.Sent)
	}
	first := x.messageCount
	for i := range 3000 {
		x.send(at, "anna", homeAddr, 10_000+i, maillog.Deferred)
	}
	ids := x.detector.UpdatedAlarms(at)[0].QueueIDs
	if len(ids) != maxQueueIDs || ids[maxQueueIDs-1] != fmt.Sprintf("4Zk%dz", x.messageCount) {
		t.Errorf("%d messages, the last is %s", len(ids), ids[len(ids)-1])
	}
	x.messageCount = first
	for i := range 1000 { // the MTA retries the oldest messages
		x.send(at.Add(time.Hour), "anna", homeAddr, 10_000+i, maillog.Deferred)
	}
	if list := x.detector.UpdatedAlarms(at.Add(time.Hour)); len(list) != 1 || !slices.Contains(list[0].QueueIDs, fmt.Sprintf("4Zk%dz", first+1)) {
		t.Error("retried messages are not listed")
	}
}

// No data remains of an account that was deleted, or that was idle for the whole retention time.
func TestForgetAndExpiryDeleteAccountData(t *testing.T) {
	x := testSender{detector: New(Options{Retention: testRetention})}
	x.buildBaseline(t, "anna", 3)
	x.buildBaseline(t, "berta", 1)
	x.detector.Forget("ANNA")
	if x.detector.MailStats(testStart, "anna") != nil || x.detector.MailStats(testStart, "berta") == nil {
		t.Error("Forget deleted the wrong account")
	}
	for range numShards / shardsPerTick {
		x.detector.Tick(testStart.Add(testRetention).AddDate(0, 0, 3))
	}
	if x.detector.MailStats(testStart, "berta") != nil {
		t.Error("berta is still known")
	}
	for i := range x.detector.recipients.filters {
		if len(x.detector.recipients.filters[i].Layers) > 0 && i != int(x.detector.recipients.period%numPeriods) {
			t.Error("recipients are still known")
		}
	}
}

// Restoring the saved records yields the same state, and a damaged record does not affect the others.
func TestStateSurvivesRestart(t *testing.T) {
	x := testSender{detector: New(Options{Retention: testRetention})}
	x.buildBaseline(t, "anna", 12)
	x.buildBaseline(t, "berta", 12)
	at := testStart.AddDate(0, 0, 12)
	if _, ok := x.spam(at, "anna"); !ok {
		t.Fatal("no alarm")
	}
	state := map[string][]byte{}
	save := func(b *Detector) {
		b.Save(func(name string, v []byte) {
			state[name] = v
			if v == nil {
				delete(state, name)
			}
		})
	}
	save(x.detector) // the first Save includes the alarm
	restart := func() *Detector {
		b := New(Options{Retention: testRetention})
		if err := b.Restore(func(name string) []byte { return state[name] }, at); err != nil {
			t.Fatal(err)
		}
		return b
	}
	if !restart().IsCompromised(at, "anna") {
		t.Error("the alarm was lost and would be raised again")
	}
	x.detector.ForceSave()
	save(x.detector)
	y := testSender{detector: restart(), messageCount: x.messageCount}
	if a, b := x.detector.MailStats(at, "berta"), y.detector.MailStats(at, "berta"); b == nil || a.Usual != b.Usual {
		t.Errorf("%+v, after the restart %+v", a, b)
	}
	if to := recipientHash(&maillog.Outgoing{To: 0xff51afd7ed558ccd}); !y.detector.recipients.isKnown(to) {
		t.Error("a known recipient is unknown after the restart")
	}
	if _, ok := y.spam(at, "berta"); !ok {
		t.Error("no alarm after the restart")
	}
	for _, name := range slices.Sorted(maps.Keys(state)) {
		whole := state[name]
		for _, broken := range [][]byte{{}, whole[:1], whole[:len(whole)-1], append([]byte{9}, whole[1:]...)} {
			state[name] = broken
			b := New(Options{Retention: testRetention})
			_ = b.Restore(func(name string) []byte { return state[name] }, at)
			b.Tick(at)
		}
		state[name] = whole
	}
}

// The number of accounts stays within the limit, and accounts that send mail are evicted last.
func TestAccountLimitEvictsNonSendersFirst(t *testing.T) {
	x := testSender{detector: New(Options{Retention: testRetention})}
	x.detector.accounts.shardCapacity = 8
	for i := range 2 * numShards {
		x.send(testStart, fmt.Sprint("sender", i), homeAddr, i, maillog.Sent)
	}
	for i := range 20 * numShards {
		x.detector.ObserveLogin(fmt.Sprint("reader", i), homeAddr, testStart.Add(time.Hour))
	}
	n, senders := 0, 0
	for i := range x.detector.accounts.shards {
		for _, a := range x.detector.accounts.shards[i].accounts {
			n++
			if a.sender != nil {
				senders++
			}
		}
	}
	if n > 8*numShards || senders < 2*numShards*98/100 {
		t.Errorf("%d accounts, %d of %d senders", n, senders, 2*numShards)
	}
}

// A hundred accounts are compromised in the same minute. They share networks and recipients, but do not vouch for each
// other.
func TestSimultaneouslyCompromisedAccountsAreDetected(t *testing.T) {
	x := testSender{detector: New(Options{Retention: testRetention})}
	const accounts = 100
	for i := range accounts {
		x.buildBaseline(t, fmt.Sprint("user", i), 12)
	}
	found := map[string]bool{}
	for n := range 50 {
		for i := range accounts {
			r := maillog.Sent
			if n%4 == 0 {
				r = maillog.Bounced
			}
			from := netip.AddrFrom4([4]byte{byte(50 + (n+i)%9), 1, 1, 1})
			if a, ok := x.send(testStart.AddDate(0, 0, 12).Add(time.Duration(n)*time.Second), fmt.Sprint("user", i), from, 1000+n, r); ok {
				found[a.Name] = true
			}
		}
	}
	if len(found) != accounts {
		t.Errorf("found %d of %d", len(found), accounts)
	}
}

// The next Save replaces a damaged record, so that only one start reports it.
func TestDamagedRecordIsReportedOnce(t *testing.T) {
	for _, name := range []string{shardKey(7), siteKey, chunk{slot: todaySlot}.name()} {
		state := map[string][]byte{name: {9}}
		restore := func() (*Detector, error) {
			b := New(Options{Retention: testRetention})
			return b, b.Restore(func(name string) []byte { return state[name] }, testStart)
		}
		b, err := restore()
		if err == nil {
			t.Errorf("%s: the damaged record was accepted", name)
		}
		b.Save(func(name string, v []byte) { state[name] = v })
		if _, err := restore(); err != nil {
			t.Errorf("%s: %v at the second start", name, err)
		}
	}
}
