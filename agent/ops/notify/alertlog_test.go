package notify

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	testListedTopic = &Topic{
		Name:        "listed",
		Subject:     "own IP address listed on a DNSBL",
		NeedsAction: true,
		Impact:      "Other mail servers may reject your mail.",
		Command:     "`mxshieldctl reputation`",
	}
	testLogsTopic = &Topic{
		Name:        "logs",
		Subject:     "mail log is not being read",
		NeedsAction: true,
		Delay:       2 * time.Minute,
	}
	testSenderTopic = &Topic{
		Name:        "sender",
		Subject:     "previously accepted sender blocked",
		NeedsAction: true,
		OneShot:     true,
	}
	testAttackTopic = &Topic{Name: "attack", Subject: "attack", Delay: 2 * time.Minute}
	testStart       = time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC) // a Wednesday
)

const updateInterval = 30 * time.Second

// newTestNotifier returns a Notifier that trusts the system clock and whose callbacks do nothing.
func newTestNotifier(o Options) *Notifier {
	o.TrustedNow = func(now time.Time) time.Time { return now }
	o.ScheduleSave = func() {}
	o.AwaitSave = func() {}
	o.OnSent = func() {}
	o.OnHookEnded = func(string, []string, string, error) {}
	return New(o)
}

// notifierFixture is a Notifier with a fake clock. Tests read its queue instead of delivering the messages.
type notifierFixture struct {
	*Notifier
	t       *testing.T
	now     time.Time
	packets uint64
	blocked int
}

func newNotifierFixture(t *testing.T) *notifierFixture {
	f := &notifierFixture{t: t, now: testStart}
	f.start(nil)
	return f
}

func (f *notifierFixture) start(saved []byte) {
	f.Notifier = newTestNotifier(Options{
		Node:     "mx1",
		Topics:   []*Topic{testListedTopic, testLogsTopic, testSenderTopic, testAttackTopic},
		Saved:    saved,
		Log:      slog.New(slog.DiscardHandler),
		Channels: []Channel{{Kind: "mail", To: "a@example.org"}},
	})
}

// restart simulates a clean restart, which saves the state and then restores it.
func (f *notifierFixture) restart() {
	f.t.Helper()
	f.dirty = true
	saved, ok := f.Save()
	if !ok {
		f.t.Fatal("Save returned no state")
	}
	f.start(saved)
}

// advance moves the clock forward while the given alerts are active, and returns the subjects of the resulting
// messages.
func (f *notifierFixture) advance(span time.Duration, alerts ...Alert) (subjects []string) {
	return f.advanceWithPeers(span, PeerState{}, alerts...)
}

func (f *notifierFixture) advanceWithPeers(span time.Duration, peers PeerState, alerts ...Alert) (subjects []string) {
	for end := f.now.Add(span); f.now.Before(end); {
		f.now = f.now.Add(updateInterval)
		f.Update(f.now, Snapshot{Alerts: alerts, DroppedPackets: f.packets, Peers: peers})
		for _, m := range f.outboxes[0].queue {
			if len(m.Lines) > 10 {
				f.t.Errorf("the message has %d lines, want at most 10:\n%s", len(m.Lines), m.Text())
			}
			subjects = append(subjects, m.Subject)
		}
		f.outboxes[0].queue = nil
	}
	return subjects
}

func (f *notifierFixture) wantSubjects(got []string, want ...string) {
	f.t.Helper()
	if !slices.Equal(got, want) {
		f.t.Errorf("subjects at %s:\n got %q\nwant %q", f.now.Format("Mon 15:04"), got, want)
	}
}

// wantSilence moves the clock forward while the given alerts are active, and checks that no message results.
func (f *notifierFixture) wantSilence(span time.Duration, alerts ...Alert) {
	f.t.Helper()
	f.wantSubjects(f.advance(span, alerts...))
}

// An alert is resolved once it has been absent for 30 minutes (resolveTimeout).
func TestAlertIsSentOnceAndResolvedAcrossRestarts(t *testing.T) {
	f := newNotifierFixture(t)
	alert := Alert{Topic: testListedTopic, Key: "x", Text: "x is listed"}

	f.wantSubjects(f.advance(time.Hour, alert), "action required: own IP address listed on a DNSBL")
	f.restart()
	f.wantSilence(5*time.Hour, alert)
	f.wantSilence(20 * time.Minute)
	f.restart() // the restart resets the resolve timeout
	f.wantSilence(20 * time.Minute)
	f.wantSubjects(f.advance(20*time.Minute), "resolved after 6h20m: own IP address listed on a DNSBL")
	f.wantSilence(48 * time.Hour)
}

// An alert that flaps all day causes few messages, and a brief one causes none.
func TestFlappingAlertSendsFewMessages(t *testing.T) {
	f := newNotifierFixture(t)
	alert := Alert{Topic: testLogsTopic, Key: "x"}

	f.wantSilence(time.Minute, alert)
	f.wantSilence(2 * time.Hour)

	var all []string
	for range 40 { // flaps every half hour for 20 hours
		all = append(all, f.advance(10*time.Minute, alert)...)
		all = append(all, f.advance(20*time.Minute)...)
	}
	f.wantSubjects(all, "action required: mail log is not being read")
	f.wantSubjects(f.advance(time.Hour), "resolved after 19h40m: mail log is not being read")

	all = nil
	for range 24 { // flaps every two hours for two days
		all = append(all, f.advance(time.Hour, alert)...)
		all = append(all, f.advance(time.Hour)...)
	}
	if len(all) > 8 {
		t.Errorf("two days of flapping sent %d messages, want at most 8: %q", len(all), all)
	}
}

// Alerts that fire together share one message, and those that follow shortly afterwards share the next.
func TestSimultaneousAlertsAreGrouped(t *testing.T) {
	f := newNotifierFixture(t)
	var many []Alert
	for i := range 300 {
		many = append(many, Alert{Topic: testListedTopic, Key: fmt.Sprint(i), Text: fmt.Sprint("listed: ", i)})
	}

	f.wantSubjects(f.advance(time.Minute, many[:200]...), "action required: own IP address listed on a DNSBL (200)")
	f.wantSubjects(f.advance(time.Minute, many...), "action required: own IP address listed on a DNSBL (100)")
	f.wantSilence(59*time.Minute, many...)
	f.wantSubjects(f.advance(time.Hour), "resolved after 1h1m: own IP address listed on a DNSBL")
}

func TestOneShotAlertIsSentOnceAcrossRestart(t *testing.T) {
	f := newNotifierFixture(t)
	f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: "192.0.2.1", Text: "192.0.2.1 is blocked"})
	f.wantSubjects(f.advance(time.Minute), "action required: previously accepted sender blocked")

	f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: "192.0.2.2", Text: "192.0.2.2 is blocked"})
	f.restart()
	f.wantSubjects(f.advance(2*time.Hour), "action required: previously accepted sender blocked")
	f.wantSilence(50 * time.Hour)
}

// blockSources records n blocks of consecutive addresses. After every hundredth, it advances the clock by pause and
// collects the subjects.
func (f *notifierFixture) blockSources(n int, pause time.Duration) (all []string) {
	for i := range n {
		f.blocked++
		addr := netip.AddrFrom4([4]byte{198, 18, byte(f.blocked / 256), byte(f.blocked)})
		f.RecordBlock(netip.PrefixFrom(addr, 32), f.now, true)
		if i%100 == 99 {
			all = append(all, f.advance(pause)...)
		}
	}
	return all
}

// The attack topic has a delay of two minutes, so the message counts only the first 600 blocks, which span three /24s.
func TestAttackSendsOneMessageWithCorrectCounts(t *testing.T) {
	f := newNotifierFixture(t)

	during := f.blockSources(10_000, updateInterval)
	after := f.advance(time.Hour)

	f.wantSubjects(slices.Concat(during, after),
		"under attack: 600 clients blocked, from 3 networks; mitigated, no action needed", "resolved after 1h: attack")
}

// Once the usual rate is known, the message compares the attack with it, even after a restart.
func TestAttackIsComparedWithUsualRate(t *testing.T) {
	f := newNotifierFixture(t)
	for range 30 * 60 { // one block a minute for 30 hours
		f.blockSources(1, 0)
		f.wantSilence(time.Minute)
	}
	f.restart()

	during := f.blockSources(2000, updateInterval)
	after := f.advance(5 * time.Minute)

	f.wantSubjects(slices.Concat(during, after),
		"under attack: 120 times the usual rate, from 2 networks; mitigated, no action needed")
	if text := f.AlertLog.Records["attack "].Text; !strings.Contains(text, " 2,000 clients blocked") {
		t.Errorf("alert text = %q, want it to count 2,000 clients", text)
	}
}

// The kernel's drop counter continues across a restart of the agent, and resets when the BPF maps are recreated.
func TestDropCountSurvivesRestartAndCounterReset(t *testing.T) {
	f := newNotifierFixture(t)
	f.packets = 50_000_000 // dropped before the agent started
	f.wantSilence(time.Hour)
	f.packets += 1000
	f.wantSilence(time.Hour)

	f.restart()
	f.packets += 30_000_000
	f.wantSilence(time.Hour)
	f.packets = 500 // the maps were recreated
	f.wantSilence(time.Hour)
	const want = 1000 + 30_000_000 + 500
	if f.Week.Dropped != want {
		t.Errorf("the summary counts %d dropped packets, want %d", f.Week.Dropped, want)
	}

	f.packets += 1_000_000
	f.wantSubjects(f.advance(time.Hour),
		"under attack: 1.0 million packets dropped; mitigated, no action needed", "resolved after 10m: attack")
}

func TestWeeklySummaryIsSentOnMonday(t *testing.T) {
	f := newNotifierFixture(t)
	f.AddCounts(WeeklyCounts{Unblocked: 2, Exempted: 7})
	f.blockSources(12, 0)

	const untilMonday = 4*day + 18*time.Hour // at 07:00 local time
	f.wantSilence(untilMonday - time.Minute)
	f.Update(testStart.Add(untilMonday), Snapshot{NextStep: "look\nhere"})
	queue := f.outboxes[0].queue
	if len(queue) != 1 {
		t.Fatalf("%d messages are queued on Monday at 7:00, want 1", len(queue))
	}
	summary := queue[0]
	f.wantSubjects([]string{summary.Subject}, "weekly summary: 12 blocked, 2 manually unblocked")
	if !summary.NeedsAction || !strings.Contains(summary.Text(), "Next step: look here\n") {
		t.Errorf("summary = %+v, want it to need action and name the next step", summary)
	}

	// The next summary follows exactly a week later, even after a restart.
	f.outboxes[0].queue = nil
	f.now = testStart.Add(untilMonday)
	f.restart()
	f.wantSilence(7*day - time.Minute)
	f.wantSubjects(f.advance(time.Minute), "weekly summary: 0 blocked, 0 manually unblocked")
}

// peerStateOf returns what the i-th node of a cluster knows about the others. Each node waits a minute longer than the
// one before it, up to ten minutes.
func peerStateOf(i int, nodes []*notifierFixture) PeerState {
	peers := PeerState{
		Notified: map[uint32]bool{0: true},
		Delay:    min(time.Duration(i)*time.Minute, 10*time.Minute),
	}
	for _, other := range nodes {
		if other == nodes[i] {
			continue
		}
		for _, hash := range other.NotifiedHashes() {
			peers.Notified[hash] = true
		}
	}
	return peers
}

// advanceCluster is like advance for all nodes. Each subject is preceded by the number of its node.
func advanceCluster(nodes []*notifierFixture, span time.Duration, alerts ...Alert) (subjects []string) {
	for range span / updateInterval {
		for i, f := range nodes {
			for _, subject := range f.advanceWithPeers(updateInterval, peerStateOf(i, nodes), alerts...) {
				subjects = append(subjects, fmt.Sprint(i, " ", subject))
			}
		}
	}
	return subjects
}

// Fifty nodes detect the same alert at different times, and only one sends a notification.
func TestOnlyOneNodeSendsClusterWideAlert(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "all see it", ClusterWide: true}
	var nodes []*notifierFixture
	for i := range 50 {
		f := newNotifierFixture(t)
		f.opts.Topics = append(f.opts.Topics, shared)
		f.now = f.now.Add(time.Duration(i*7%30) * time.Second) // the nodes update at different moments
		nodes = append(nodes, f)
	}
	local := Alert{Topic: testListedTopic}

	got := advanceCluster(nodes, 50*time.Minute, Alert{Topic: shared, Key: "x"}, local)
	if len(got) != len(nodes)+1 || !slices.Contains(got, "0 all see it") {
		t.Errorf("got %d messages, want one from each node and the shared one from node 0: %q", len(got), got)
	}

	// The shared alert ends, and a node that did not report it leaves the cluster.
	nodes = slices.Delete(nodes, 20, 21)
	got = advanceCluster(nodes, 50*time.Minute, local)
	nodes[0].wantSubjects(got, "0 resolved after 50m: all see it")
}

func TestUndeliveredAlertDoesNotSuppressPeerNotifications(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "attack", ClusterWide: true}
	f := newNotifierFixture(t)
	f.opts.Topics = []*Topic{shared}

	f.Update(f.now, Snapshot{Alerts: []Alert{{Topic: shared}}})
	if queued := len(f.outboxes[0].queue); queued != 1 {
		t.Fatalf("%d messages are queued, want 1", queued)
	}
	if hashes := f.NotifiedHashes(); len(hashes) > 0 {
		t.Errorf("NotifiedHashes before the delivery = %v, want none", hashes)
	}

	f.recordAttempt(f.outboxes[0], f.outboxes[0].queue[0], errors.New("the mail server is full"), f.now)
	if hashes := f.NotifiedHashes(); len(hashes) > 0 {
		t.Errorf("NotifiedHashes after a failed delivery = %v, want none", hashes)
	}

	f.recordAttempt(f.outboxes[0], f.outboxes[0].queue[0], nil, f.now)
	if hashes := f.NotifiedHashes(); !slices.Equal(hashes, []uint32{alertHash("shared ")}) {
		t.Errorf("NotifiedHashes after the delivery = %v, want the hash of the alert", hashes)
	}
}

// A peer has reported an attack and its end. The attack continues on this node, which therefore reports it.
func TestNodeNotifiesAfterPeerStopsAnnouncingAlert(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "attack", ClusterWide: true}
	f := newNotifierFixture(t)
	f.opts.Topics = []*Topic{shared}
	alert := Alert{Topic: shared}

	notified := PeerState{Notified: map[uint32]bool{alertHash("shared "): true}, Delay: time.Minute}
	silent := PeerState{Delay: time.Minute}

	// This node sends nothing while the peer announces the alert, or restarts.
	f.wantSubjects(f.advanceWithPeers(3*time.Hour, notified, alert))
	f.wantSilence(20*time.Minute, alert)
	f.wantSubjects(f.advanceWithPeers(3*time.Hour, notified, alert))

	// When the peer stops announcing it, this node takes over after takeoverDelay and its own delay.
	f.wantSubjects(f.advanceWithPeers(takeoverDelay, silent, alert))
	f.wantSubjects(f.advanceWithPeers(2*time.Minute, silent, alert), "attack")
	f.wantSilence(2*time.Hour, alert)

	// The peer's announcement does not cover an alert with another key.
	alert.Key = "something else"
	f.wantSubjects(f.advanceWithPeers(time.Hour, notified, alert), "attack", "resolved after 9h22m: attack")
}

func TestNotifierToleratesCorruptStateAndClockJump(t *testing.T) {
	f := newNotifierFixture(t)
	f.start([]byte(`{"diary": 7}`)) // the saved alerts are not an object
	f.wantSubjects(f.advance(time.Minute, Alert{Topic: testListedTopic}),
		"action required: own IP address listed on a DNSBL")

	// After the clock is set back, the alert is not repeated, but it is resolved and new ones are sent.
	f.now = f.now.Add(-1000 * day)
	f.wantSilence(time.Hour, Alert{Topic: testListedTopic})
	f.wantSubjects(f.advance(time.Hour), "resolved after 1m: own IP address listed on a DNSBL")
	f.wantSubjects(f.advance(time.Minute, Alert{Topic: testLogsTopic}, Alert{Topic: testListedTopic, Key: "other"}),
		"action required: own IP address listed on a DNSBL")
}

func TestSanitizeRemovesControlCharactersAndTruncates(t *testing.T) {
	for s, want := range map[string]string{
		"a\r\nBcc: x@example.org": "a Bcc: x@example.org",
		"a\x1b[31mb\x00":          "a [31mb",
		"\u202egnp.exe\u200b":     "gnp.exe",
		"\xff\xfeä":               "ä",
		strings.Repeat("ä", 50):   strings.Repeat("ä", 29) + "…",
	} {
		if got := Sanitize(s, 30); got != want {
			t.Errorf("Sanitize(%q) = %q, want %q", s, got, want)
		}
	}
}

// No message can be delivered. The one about x and y stays in the queue until both alerts are resolved.
func TestResolvedAlertIsRemovedFromQueue(t *testing.T) {
	f := newNotifierFixture(t)
	x := Alert{Topic: testListedTopic, Key: "x", Text: "x is listed"}
	y := Alert{Topic: testListedTopic, Key: "y", Text: "y is listed"}

	// advance returns the subjects of all queued messages, and leaves them in the queue.
	advance := func(span time.Duration, list ...Alert) (subjects []string) {
		for end := f.now.Add(span); f.now.Before(end); f.now = f.now.Add(30 * time.Second) {
			f.Update(f.now, Snapshot{Alerts: list})
		}
		for _, m := range f.outboxes[0].queue {
			subjects = append(subjects, m.Subject)
		}
		return subjects
	}

	f.wantSubjects(advance(time.Hour, x, y), "action required: own IP address listed on a DNSBL (2)")
	f.wantSubjects(advance(time.Hour, y), "action required: own IP address listed on a DNSBL (2)",
		"resolved after 1h: own IP address listed on a DNSBL")
	f.wantSubjects(advance(time.Hour),
		"resolved after 1h: own IP address listed on a DNSBL", "resolved after 2h: own IP address listed on a DNSBL")
}

func TestResolvedCompromiseStillAsksForNewPassword(t *testing.T) {
	for topic, want := range map[*Topic]string{compromisedTopic: "Change its password", shieldOffTopic: "No action"} {
		if got := resolvedMessage(time.Now(), topic, []*alertRecord{{}}).Lines[0]; !strings.Contains(got, want) {
			t.Errorf("%s ends with %q, want it to contain %q", topic.Name, got, want)
		}
	}
}
