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

func (s *testSender) send(at time.Time, name string, from netip.Addr, to int, r maillog.Result) (Alarm, bool) {
	s.messageCount++
	return s.detector.ObserveDelivery(&maillog.Outgoing{
		Time:       at,
		SenderKind: maillog.ByLogin,
		Name:       []byte(name),
		Client:     from,
		QueueID:    fmt.Appendf(nil, "4Zk%dz", s.messageCount),
		Message:    s.messageCount * 0x9e3779b97f4a7c15,
		To:         uint64(to+1) * 0xff51afd7ed558ccd,
		Domain:     1,
		Result:     r,
		MUAHash:    s.mailClient,
	})
}

// buildBaseline sends mail to the same five recipients on each of the given number of days.
func (s *testSender) buildBaseline(t *testing.T, name string, days int) {
	t.Helper()
	for d := range days {
		for i := range 5 {
			if a, ok := s.send(testStart.AddDate(0, 0, d), name, homeAddr, i, maillog.Sent); ok {
				t.Fatalf("ordinary mail on day %d raised the alarm %+v, want none", d, a)
			}
		}
	}
}

// spam sends up to 50 messages from a botnet, stopping at the first alarm. Two in five bounce.
func (s *testSender) spam(at time.Time, name string) (Alarm, bool) {
	for i := range 50 {
		r := maillog.Sent
		if i%5 < 2 {
			r = maillog.Bounced
		}
		from := netip.AddrFrom4([4]byte{byte(50 + i%9), 1, 1, 1})
		if a, ok := s.send(at.Add(time.Duration(i)*time.Second), name, from, 1000+int(s.messageCount), r); ok {
			return a, true
		}
	}
	return Alarm{}, false
}

// Scripts compare the "sign" values in JSON, so they must stay as released.
func TestSignalNamesAreStable(t *testing.T) {
	for s, want := range [numSignals]string{
		sigNewRecipient:     "strangers",
		sigDeliveryFailure:  "failures",
		sigRoamingRecipient: "strangers from a new network",
		sigNewProvider:      "new networks",
		sigNewNetwork:       "other networks",
		sigUnusualHour:      "unusual hour",
		sigHighVolume:       "many recipients",
	} {
		if got := signalModel[s].name; got != want {
			t.Errorf("name of signal %d = %q, want %q", s, got, want)
		}
	}
}

// An alarm describes the change and lists the messages. It is raised once, and ends when the abuse stops.
func TestAlarmIsRaisedOnceAndExpires(t *testing.T) {
	s := testSender{detector: New(Options{Retention: testRetention})}
	s.buildBaseline(t, "anna", 12)
	at := testStart.AddDate(0, 0, 12)

	alarm, ok := s.spam(at, "anna")
	if !ok {
		t.Fatal("the spam raised no alarm")
	}
	if alarm.Name != "anna" || len(alarm.QueueIDs) < 3 {
		t.Fatalf("alarm = %+v, want one about anna with at least 3 queue IDs", alarm)
	}
	for _, want := range []string{"in one hour, usually at most 5; 100% new recipients; ", "new networks"} {
		if !strings.Contains(alarm.Text, want) {
			t.Errorf("alarm text = %q, want it to contain %q", alarm.Text, want)
		}
	}

	// More spam only updates the alarm.
	if _, ok := s.spam(at.Add(time.Minute), "anna"); ok {
		t.Error("the alarm was raised twice")
	}
	if !s.detector.IsCompromised(at, "Anna") {
		t.Error("IsCompromised during the alarm = false, want true")
	}
	if list := s.detector.UpdatedAlarms(at); len(list) != 1 || len(list[0].QueueIDs) < 50 {
		t.Errorf("UpdatedAlarms = %+v, want one alarm with at least 50 queue IDs", list)
	}
	if list := s.detector.UpdatedAlarms(at); len(list) != 0 {
		t.Errorf("second UpdatedAlarms = %+v, want none", list)
	}
	stats := s.detector.MailStats(at, "anna")
	if stats == nil || stats.Usual != 5 || stats.Points < stats.Limit || len(stats.Signs) < 3 {
		t.Errorf("MailStats = %+v, want a usual peak of 5, and a score at the limit from at least 3 signals", stats)
	}

	// Four quiet days end it.
	for d := range 4 {
		for range numShards / shardsPerTick {
			s.detector.Tick(at.AddDate(0, 0, d+1))
		}
	}
	if s.detector.IsCompromised(at.AddDate(0, 0, 4), "anna") {
		t.Error("the alarm did not end")
	}
	if _, ok := s.spam(at.AddDate(0, 0, 5), "anna"); !ok {
		t.Error("the first attack became part of the baseline")
	}
}

// An alarm lists the spam that is still queued, however much was delivered before. Messages that the MTA retries are
// listed again.
func TestAlarmListsQueuedMessages(t *testing.T) {
	s := testSender{detector: New(Options{Retention: testRetention})}
	s.buildBaseline(t, "anna", 12)
	at := testStart.AddDate(0, 0, 12)
	s.spam(at, "anna")

	for i := range 1000 {
		s.send(at, "anna", homeAddr, 5000+i, maillog.Sent)
	}
	first := s.messageCount
	for i := range 3000 {
		s.send(at, "anna", homeAddr, 10_000+i, maillog.Deferred)
	}
	ids := s.detector.UpdatedAlarms(at)[0].QueueIDs
	if newest := fmt.Sprintf("4Zk%dz", s.messageCount); len(ids) != maxQueueIDs || ids[maxQueueIDs-1] != newest {
		t.Errorf("the alarm lists %d messages up to %s, want %d up to %s", len(ids), ids[len(ids)-1], maxQueueIDs, newest)
	}

	s.messageCount = first
	for i := range 1000 { // the MTA retries the oldest messages
		s.send(at.Add(time.Hour), "anna", homeAddr, 10_000+i, maillog.Deferred)
	}
	list := s.detector.UpdatedAlarms(at.Add(time.Hour))
	if len(list) != 1 || !slices.Contains(list[0].QueueIDs, fmt.Sprintf("4Zk%dz", first+1)) {
		t.Error("retried messages are not listed")
	}
}

// No data remains of an account that was deleted, or that was idle for the whole retention time.
func TestForgetAndExpiryDeleteAccountData(t *testing.T) {
	s := testSender{detector: New(Options{Retention: testRetention})}
	s.buildBaseline(t, "anna", 3)
	s.buildBaseline(t, "berta", 1)

	s.detector.Forget("ANNA")
	if s.detector.MailStats(testStart, "anna") != nil || s.detector.MailStats(testStart, "berta") == nil {
		t.Error("Forget deleted the wrong account")
	}

	for range numShards / shardsPerTick {
		s.detector.Tick(testStart.Add(testRetention).AddDate(0, 0, 3))
	}
	if s.detector.MailStats(testStart, "berta") != nil {
		t.Error("berta is still known")
	}

	for i := range s.detector.recipients.filters {
		isCurrent := i == int(s.detector.recipients.period%numPeriods)
		if !isCurrent && len(s.detector.recipients.filters[i].Layers) > 0 {
			t.Error("recipients are still known")
		}
	}
}

// Restoring the saved records yields the same state, and a damaged record does not affect the others.
func TestStateSurvivesRestart(t *testing.T) {
	s := testSender{detector: New(Options{Retention: testRetention})}
	s.buildBaseline(t, "anna", 12)
	s.buildBaseline(t, "berta", 12)
	at := testStart.AddDate(0, 0, 12)
	if _, ok := s.spam(at, "anna"); !ok {
		t.Fatal("the spam raised no alarm")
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
	save(s.detector) // the first Save includes the alarm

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

	s.detector.ForceSave()
	save(s.detector)
	restarted := testSender{detector: restart(), messageCount: s.messageCount}
	if a, b := s.detector.MailStats(at, "berta"), restarted.detector.MailStats(at, "berta"); b == nil || a.Usual != b.Usual {
		t.Errorf("MailStats after the restart = %+v, want the usual peak of %+v", b, a)
	}
	if to := recipientHash(&maillog.Outgoing{To: 0xff51afd7ed558ccd}); !restarted.detector.recipients.isKnown(to) {
		t.Error("a known recipient is unknown after the restart")
	}
	if _, ok := restarted.spam(at, "berta"); !ok {
		t.Error("no alarm after the restart")
	}

	// No damaged record causes a panic.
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
	s := testSender{detector: New(Options{Retention: testRetention})}
	s.detector.accounts.shardCapacity = 8

	for i := range 2 * numShards {
		s.send(testStart, fmt.Sprint("sender", i), homeAddr, i, maillog.Sent)
	}
	for i := range 20 * numShards {
		s.detector.ObserveLogin(fmt.Sprint("reader", i), homeAddr, testStart.Add(time.Hour))
	}

	n, senders := 0, 0
	for i := range s.detector.accounts.shards {
		for _, a := range s.detector.accounts.shards[i].accounts {
			n++
			if a.sender != nil {
				senders++
			}
		}
	}
	if n > 8*numShards {
		t.Errorf("the detector has %d accounts, want at most %d", n, 8*numShards)
	}
	if senders < 2*numShards*98/100 {
		t.Errorf("%d of %d senders are left, want at least 98%%", senders, 2*numShards)
	}
}

// A hundred accounts are compromised in the same minute. They share networks and recipients, but do not vouch for each
// other.
func TestSimultaneouslyCompromisedAccountsAreDetected(t *testing.T) {
	s := testSender{detector: New(Options{Retention: testRetention})}
	const accounts = 100
	for i := range accounts {
		s.buildBaseline(t, fmt.Sprint("user", i), 12)
	}

	found := map[string]bool{}
	for n := range 50 {
		for i := range accounts {
			r := maillog.Sent
			if n%4 == 0 {
				r = maillog.Bounced
			}
			from := netip.AddrFrom4([4]byte{byte(50 + (n+i)%9), 1, 1, 1})
			at := testStart.AddDate(0, 0, 12).Add(time.Duration(n) * time.Second)
			if a, ok := s.send(at, fmt.Sprint("user", i), from, 1000+n, r); ok {
				found[a.Name] = true
			}
		}
	}

	if len(found) != accounts {
		t.Errorf("%d accounts raised an alarm, want %d", len(found), accounts)
	}
}

// The next Save replaces a damaged record, so that only one start reports it.
func TestDamagedRecordIsReportedOnce(t *testing.T) {
	for _, name := range []string{shardKey(7), siteKey, chunk{slot: todaySlot}.name()} {
		state := map[string][]byte{name: {9}}
		restore := func() (*Detector, error) {
			d := New(Options{Retention: testRetention})
			return d, d.Restore(func(name string) []byte { return state[name] }, testStart)
		}

		d, err := restore()
		if err == nil {
			t.Errorf("%s: the damaged record was accepted", name)
		}

		d.Save(func(name string, v []byte) { state[name] = v })
		if _, err := restore(); err != nil {
			t.Errorf("%s: second Restore = %v, want nil", name, err)
		}
	}
}
