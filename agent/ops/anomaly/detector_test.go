package anomaly

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

var (
	testStart = time.Date(2026, time.November, 2, 9, 0, 0, 0, time.UTC)
	homeAddr  = netip.MustParseAddr("203.0.113.7")
)

const testRetention = 30 * 24 * time.Hour

// baselineDays is enough days of ordinary mail for the detector to know an account's habits.
const baselineDays = 12

// A testSender feeds single-recipient messages to a Detector.
type testSender struct {
	detector     *Detector
	messageCount uint64
	mailClient   uint16
}

func newTestSender() *testSender {
	return &testSender{detector: New(Options{Retention: testRetention})}
}

// These stand for the parser's hashes. The large odd factors spread small numbers over all 64 bits.
func hashOfRecipient(n int) uint64  { return uint64(n+1) * 0xff51afd7ed558ccd }
func hashOfMessage(n uint64) uint64 { return n * 0x9e3779b97f4a7c15 }

// queueID returns the queue ID of the n-th message.
func queueID(n uint64) string { return fmt.Sprintf("4Zk%dz", n) }

// tickAllShards calls Tick often enough for it to visit every account.
func (s *testSender) tickAllShards(now time.Time) {
	for range numShards / shardsPerTick {
		s.detector.Tick(now)
	}
}

// send delivers a message from the login name to the recipient with the number to, and returns any new alarm.
func (s *testSender) send(at time.Time, name string, from netip.Addr, to int, r maillog.Result) (Alarm, bool) {
	return s.detector.ObserveDelivery(s.newDelivery(at, name, from, to, r))
}

// newDelivery returns the result of a new message.
func (s *testSender) newDelivery(at time.Time, name string, from netip.Addr, to int,
	r maillog.Result) *maillog.Outgoing {
	s.messageCount++
	return &maillog.Outgoing{
		Time:       at,
		SenderKind: maillog.ByLogin,
		Name:       []byte(name),
		Client:     from,
		QueueID:    []byte(queueID(s.messageCount)),
		Message:    hashOfMessage(s.messageCount),
		To:         hashOfRecipient(to),
		Domain:     1,
		Result:     r,
		MUAHash:    s.mailClient,
	}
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

// botAddr returns an address in one of nine networks, which take turns.
func botAddr(i int) netip.Addr { return netip.AddrFrom4([4]byte{byte(50 + i%9), 1, 1, 1}) }

// spam sends up to 50 messages from a botnet, stopping at the first alarm. Two in five bounce.
func (s *testSender) spam(at time.Time, name string) (Alarm, bool) {
	for i := range 50 {
		r := maillog.Sent
		if i%5 < 2 {
			r = maillog.Bounced
		}
		sentAt := at.Add(time.Duration(i) * time.Second)
		newRecipient := 1000 + int(s.messageCount)
		if a, ok := s.send(sentAt, name, botAddr(i), newRecipient, r); ok {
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
	s := newTestSender()
	s.buildBaseline(t, "anna", baselineDays)
	at := testStart.AddDate(0, 0, baselineDays)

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
		t.Error("more spam raised a second alarm, want none")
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
		s.tickAllShards(at.AddDate(0, 0, d+1))
	}
	if s.detector.IsCompromised(at.AddDate(0, 0, 4), "anna") {
		t.Error("IsCompromised after four quiet days = true, want false")
	}
	if _, ok := s.spam(at.AddDate(0, 0, 5), "anna"); !ok {
		t.Error("a second attack raised no alarm, want one: the first must not become part of the baseline")
	}
}

// An alarm lists the spam that is still queued, however much was delivered before. Messages that the MTA retries are
// listed again.
func TestAlarmListsQueuedMessages(t *testing.T) {
	s := newTestSender()
	s.buildBaseline(t, "anna", baselineDays)
	at := testStart.AddDate(0, 0, baselineDays)
	s.spam(at, "anna")

	// The attack continues with 1,000 messages that are delivered, and 3,000 that are deferred.
	for i := range 1000 {
		s.send(at, "anna", homeAddr, 5000+i, maillog.Sent)
	}
	beforeDeferred := s.messageCount
	for i := range 3000 {
		s.send(at, "anna", homeAddr, 10_000+i, maillog.Deferred)
	}
	ids := s.detector.UpdatedAlarms(at)[0].QueueIDs
	if len(ids) != maxQueueIDs {
		t.Fatalf("the alarm lists %d messages, want %d", len(ids), maxQueueIDs)
	}
	if got, want := ids[len(ids)-1], queueID(s.messageCount); got != want {
		t.Errorf("the alarm lists messages up to %s, want up to the newest, %s", got, want)
	}

	// An hour later, the MTA retries the oldest deferred messages, under the same queue IDs.
	s.messageCount = beforeDeferred
	for i := range 1000 {
		s.send(at.Add(time.Hour), "anna", homeAddr, 10_000+i, maillog.Deferred)
	}
	list := s.detector.UpdatedAlarms(at.Add(time.Hour))
	if len(list) != 1 {
		t.Fatalf("UpdatedAlarms after the retries returned %d alarms, want 1", len(list))
	}
	if oldest := queueID(beforeDeferred + 1); !slices.Contains(list[0].QueueIDs, oldest) {
		t.Errorf("the alarm lacks the retried message %s, want it listed", oldest)
	}
}

// No data remains of an account that was deleted, or that was idle for the whole retention time.
func TestForgetAndExpiryDeleteAccountData(t *testing.T) {
	s := newTestSender()
	s.buildBaseline(t, "anna", 3)
	s.buildBaseline(t, "berta", 1)

	s.detector.Forget("ANNA")
	if stats := s.detector.MailStats(testStart, "anna"); stats != nil {
		t.Errorf("after Forget(ANNA), MailStats(anna) = %+v, want nil", stats)
	}
	if s.detector.MailStats(testStart, "berta") == nil {
		t.Error("after Forget(ANNA), MailStats(berta) = nil, want her statistics")
	}

	s.tickAllShards(testStart.Add(testRetention).AddDate(0, 0, 3))
	if stats := s.detector.MailStats(testStart, "berta"); stats != nil {
		t.Errorf("after the retention time, MailStats(berta) = %+v, want nil", stats)
	}

	for i := range s.detector.recipients.filters {
		isCurrent := i == int(s.detector.recipients.period%numPeriods)
		if !isCurrent && len(s.detector.recipients.filters[i].Layers) > 0 {
			t.Errorf("after the retention time, the old recipient filter %d has data, want it empty", i)
		}
	}
}

// unknownVersion is a first byte that no stored record has.
const unknownVersion = 9

// A fakeState holds the records of a state file by name.
type fakeState map[string][]byte

func (s fakeState) get(name string) []byte { return s[name] }

// put stores a record, or deletes it if value is nil.
func (s fakeState) put(name string, value []byte) {
	s[name] = value
	if value == nil {
		delete(s, name)
	}
}

// restore returns a new Detector that has restored the state.
func (s fakeState) restore(now time.Time) (*Detector, error) {
	d := New(Options{Retention: testRetention})
	return d, d.Restore(s.get, now)
}

// Restoring the saved records yields the same state, and a damaged record does not affect the others.
func TestStateSurvivesRestart(t *testing.T) {
	s := newTestSender()
	s.buildBaseline(t, "anna", baselineDays)
	s.buildBaseline(t, "berta", baselineDays)
	at := testStart.AddDate(0, 0, baselineDays)
	if _, ok := s.spam(at, "anna"); !ok {
		t.Fatal("the spam raised no alarm")
	}

	// The first Save includes the alarm, so that a restart does not raise it again.
	state := fakeState{}
	s.detector.Save(state.put)
	detector, err := state.restore(at)
	if err != nil {
		t.Fatal(err)
	}
	if !detector.IsCompromised(at, "anna") {
		t.Error("IsCompromised(anna) after the restart = false, want true")
	}

	// A forced Save includes all baselines.
	s.detector.ForceSave()
	s.detector.Save(state.put)
	detector, err = state.restore(at)
	if err != nil {
		t.Fatal(err)
	}

	want := s.detector.MailStats(at, "berta").Usual
	if got := detector.MailStats(at, "berta"); got == nil || got.Usual != want {
		t.Errorf("MailStats(berta) after the restart = %+v, want a usual peak of %v", got, want)
	}
	regular := recipientHash(&maillog.Outgoing{To: hashOfRecipient(0)})
	if !detector.recipients.isKnown(regular) {
		t.Error("a regular recipient is unknown after the restart, want it known")
	}
	restarted := testSender{detector: detector, messageCount: s.messageCount}
	if _, ok := restarted.spam(at, "berta"); !ok {
		t.Error("spam after the restart raised no alarm, want one")
	}

	// No empty, truncated or unknown record causes a panic.
	for _, name := range slices.Sorted(maps.Keys(state)) {
		whole := state[name]
		otherVersion := append([]byte{unknownVersion}, whole[1:]...)
		for _, damaged := range [][]byte{{}, whole[:1], whole[:len(whole)-1], otherVersion} {
			state[name] = damaged
			detector, _ := state.restore(at)
			detector.Tick(at)
		}
		state[name] = whole
	}
}

// The number of accounts stays within the limit, and accounts that send mail are evicted last.
func TestAccountLimitEvictsNonSendersFirst(t *testing.T) {
	s := newTestSender()
	const shardCapacity = 8
	s.detector.accounts.shardCapacity = shardCapacity

	// On average, each shard gets two accounts that send mail, and then twenty that only read it.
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
	if n > shardCapacity*numShards {
		t.Errorf("the detector has %d accounts, want at most %d", n, shardCapacity*numShards)
	}
	if senders < 2*numShards*98/100 {
		t.Errorf("%d of %d senders are left, want at least 98%%", senders, 2*numShards)
	}
}

// A hundred accounts are compromised in the same minute. They share networks and recipients, but do not vouch for each
// other.
func TestSimultaneouslyCompromisedAccountsAreDetected(t *testing.T) {
	s := newTestSender()
	const accounts = 100
	for i := range accounts {
		s.buildBaseline(t, fmt.Sprint("user", i), baselineDays)
	}

	// Each account sends 50 messages to new recipients, and every fourth bounces.
	found := map[string]bool{}
	for n := range 50 {
		for i := range accounts {
			r := maillog.Sent
			if n%4 == 0 {
				r = maillog.Bounced
			}
			from := botAddr(n + i)
			at := testStart.AddDate(0, 0, baselineDays).Add(time.Duration(n) * time.Second)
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
		state := fakeState{name: {unknownVersion}}

		d, err := state.restore(testStart)
		if err == nil {
			t.Errorf("%s: first Restore = nil, want an error", name)
		}

		d.Save(state.put)
		if _, err := state.restore(testStart); err != nil {
			t.Errorf("%s: second Restore = %v, want nil", name, err)
		}
	}
}

// An account remembers only a few networks, so those of a large botnet seem new again and again.
func TestAlarmDoesNotCountNewNetworks(t *testing.T) {
	for count, want := range map[int]string{1: "logins from a new network", 98: "logins from several new networks"} {
		sus := suspect{newNetworks: count}
		if got := sus.describe(new(sender)); !strings.HasSuffix(got, want) {
			t.Errorf("the text for %d new networks is %q, want it to end with %q", count, got, want)
		}
	}
}
