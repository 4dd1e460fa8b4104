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
	f.Notifier = New(Options{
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
	for end := f.now.Add(span); f.now.Before(end); {
		f.now = f.now.Add(30 * time.Second)
		f.Update(f.now, Snapshot{Alerts: alerts, AttackTopic: testAttackTopic, DroppedPackets: f.packets})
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
	if strings.Join(got, "|") != strings.Join(want, "|") {
		f.t.Errorf("subjects at %s:\n got %q\nwant %q", f.now.Format("Mon 15:04"), got, want)
	}
}

func TestAlertIsSentOnceAndResolvedAcrossRestarts(t *testing.T) {
	f := newNotifierFixture(t)
	alert := Alert{Topic: testListedTopic, Key: "x", Text: "x is listed"}

	f.wantSubjects(f.advance(time.Hour, alert), "action required: own IP address listed on a DNSBL")
	f.restart()
	f.wantSubjects(f.advance(5*time.Hour, alert))
	f.wantSubjects(f.advance(20 * time.Minute))
	f.restart() // the restart resets the resolve timeout
	f.wantSubjects(f.advance(20 * time.Minute))
	f.wantSubjects(f.advance(20*time.Minute), "resolved after 6h20m: own IP address listed on a DNSBL")
	f.wantSubjects(f.advance(48 * time.Hour))
}

// An alert that flaps all day causes few messages, and a brief one causes none.
func TestFlappingAlertSendsFewMessages(t *testing.T) {
	f := newNotifierFixture(t)
	alert := Alert{Topic: testLogsTopic, Key: "x"}

	f.wantSubjects(f.advance(time.Minute, alert))
	f.wantSubjects(f.advance(2 * time.Hour))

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

// Alerts that fire together share one message, and those that follow shortly afterwards share a second one.
func TestSimultaneousAlertsAreGrouped(t *testing.T) {
	f := newNotifierFixture(t)
	var many []Alert
	for i := range 300 {
		many = append(many, Alert{Topic: testListedTopic, Key: fmt.Sprint(i), Text: fmt.Sprint("listed: ", i)})
	}

	f.wantSubjects(f.advance(time.Minute, many[:200]...), "action required: own IP address listed on a DNSBL (200)")
	f.wantSubjects(f.advance(58*time.Minute, many...))
	f.wantSubjects(f.advance(2*time.Minute, many...), "action required: own IP address listed on a DNSBL (100)")
	f.wantSubjects(f.advance(time.Hour), "resolved after 1h1m: own IP address listed on a DNSBL")
}

func TestOneShotAlertIsSentOnceAcrossRestart(t *testing.T) {
	f := newNotifierFixture(t)
	f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: "192.0.2.1", Text: "192.0.2.1 is blocked"})
	f.wantSubjects(f.advance(time.Minute), "action required: previously accepted sender blocked")

	f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: "192.0.2.2", Text: "192.0.2.2 is blocked"})
	f.restart()
	f.wantSubjects(f.advance(2*time.Hour), "action required: previously accepted sender blocked")
	f.wantSubjects(f.advance(50 * time.Hour))
}

// blockSources records n blocks. After every hundredth, it advances the clock by each and collects the subjects.
func (f *notifierFixture) blockSources(n int, each time.Duration) (all []string) {
	for i := range n {
		f.blocked++
		addr := netip.AddrFrom4([4]byte{198, 18, byte(f.blocked / 256), byte(f.blocked)})
		f.RecordBlock(netip.PrefixFrom(addr, 32), f.now, true)
		if i%100 == 99 {
			all = append(all, f.advance(each)...)
		}
	}
	return all
}

func TestAttackSendsOneMessageWithCorrectCounts(t *testing.T) {
	f := newNotifierFixture(t)
	f.wantSubjects(append(f.blockSources(10_000, 30*time.Second), f.advance(time.Hour)...),
		"under attack: 600 clients blocked, from 3 networks; mitigated, no action needed", "resolved after 1h: attack")

	f = newNotifierFixture(t)
	for range 30 { // builds a baseline of 30 hours with 60 blocks each
		for range 60 {
			f.blockSources(1, 0)
			f.wantSubjects(f.advance(time.Minute))
		}
	}
	f.restart()
	f.wantSubjects(append(f.blockSources(2000, 30*time.Second), f.advance(5*time.Minute)...),
		"under attack: 120 times the usual rate, from 2 networks; mitigated, no action needed")
	if text := f.alertLog.Records["attack "].Text; !strings.Contains(text, " 2,000 clients blocked") {
		t.Errorf("alert text = %q, want it to count 2,000 clients", text)
	}
}

// The kernel's drop counter continues across a restart of the agent, and resets when the BPF maps are recreated.
func TestDropCountSurvivesRestartAndCounterReset(t *testing.T) {
	f := newNotifierFixture(t)
	f.packets = 50_000_000 // dropped before the agent started
	f.wantSubjects(f.advance(time.Hour))
	f.packets += 1000
	f.wantSubjects(f.advance(time.Hour))

	f.restart()
	f.packets += 30_000_000
	f.wantSubjects(f.advance(time.Hour))
	f.packets = 500
	f.wantSubjects(f.advance(time.Hour))
	if f.weeklySummary.Dropped != 30_001_500 {
		t.Errorf("the summary counts %d dropped packets, want 30001500", f.weeklySummary.Dropped)
	}

	f.packets += 1_000_000
	f.wantSubjects(f.advance(time.Hour),
		"under attack: 1.0 million packets dropped; mitigated, no action needed", "resolved after 10m: attack")
}

func TestWeeklySummaryIsSentOnMonday(t *testing.T) {
	f := newNotifierFixture(t)
	f.AddCounts(WeeklyCounts{Unblocked: 2, Exempted: 7})
	f.blockSources(12, 0)

	f.wantSubjects(f.advance(4*day + 17*time.Hour + 59*time.Minute)) // until Monday 06:59 local time
	f.Update(testStart.Add(4*day+18*time.Hour), Snapshot{NextStep: "look\nhere"})
	queue := f.outboxes[0].queue
	if len(queue) != 1 {
		t.Fatalf("%d messages are queued on Monday at 7:00, want 1", len(queue))
	}
	summary := queue[0]
	f.wantSubjects([]string{summary.Subject}, "weekly summary: 12 blocked, 2 manually unblocked")
	if !summary.NeedsAction || !strings.Contains(summary.Text(), "Next step: look here\n") {
		t.Errorf("summary = %+v, want it to need action and name the next step", summary)
	}

	f.outboxes[0].queue = nil
	f.now = testStart.Add(4*day + 18*time.Hour)
	f.restart()
	f.wantSubjects(f.advance(7*day - time.Minute))
	f.wantSubjects(f.advance(time.Minute), "weekly summary: 0 blocked, 0 manually unblocked")
}

// Fifty nodes detect the same alert at different times, and only one sends a notification.
func TestOnlyOneNodeSendsClusterWideAlert(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "all see it", ClusterWide: true}
	var members []*notifierFixture
	for i := range 50 {
		f := newNotifierFixture(t)
		f.opts.Topics = append(f.opts.Topics, shared)
		f.now = f.now.Add(time.Duration(i*7%30) * time.Second)
		members = append(members, f)
	}

	var all []string
	pass := func(updates int, alerts ...Alert) {
		for range updates {
			for i, f := range members {
				peers := PeerState{
					Notified: map[uint32]bool{0: true},
					Delay:    min(time.Duration(i)*time.Minute, 10*time.Minute),
				}
				for _, other := range members {
					if other != f {
						for _, hash := range other.NotifiedHashes() {
							peers.Notified[hash] = true
						}
					}
				}

				f.now = f.now.Add(30 * time.Second)
				f.Update(f.now, Snapshot{Alerts: alerts, AttackTopic: testAttackTopic, Peers: peers})
				for _, m := range f.outboxes[0].queue {
					all = append(all, fmt.Sprint(i, " ", m.Subject))
				}
				f.outboxes[0].queue = nil
			}
		}
	}

	pass(100, Alert{Topic: shared, Key: "x"}, Alert{Topic: testListedTopic})
	if len(all) != 51 || !slices.Contains(all, "0 all see it") {
		t.Errorf("got %d messages, want one from each node and the shared one from node 0: %q", len(all), all)
	}

	all = nil
	members = append(members[:20], members[21:]...) // a node that sent nothing leaves the cluster
	pass(100, Alert{Topic: testListedTopic})
	members[0].wantSubjects(all, "0 resolved after 50m: all see it")
}

func TestUndeliveredAlertDoesNotSuppressPeerNotifications(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "attack", ClusterWide: true}
	f := newNotifierFixture(t)
	f.opts.Topics = []*Topic{shared}

	f.Update(f.now, Snapshot{Alerts: []Alert{{Topic: shared}}, AttackTopic: testAttackTopic})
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

	advance := func(span time.Duration, peers PeerState) (subjects []string) {
		for end := f.now.Add(span); f.now.Before(end); {
			f.now = f.now.Add(30 * time.Second)
			f.Update(f.now, Snapshot{Alerts: []Alert{alert}, AttackTopic: testAttackTopic, Peers: peers})
		}
		for _, m := range f.outboxes[0].queue {
			subjects = append(subjects, m.Subject)
		}
		f.outboxes[0].queue = nil
		return subjects
	}
	notified := PeerState{Notified: map[uint32]bool{alertHash("shared "): true}, Delay: time.Minute}

	f.wantSubjects(advance(3*time.Hour, notified))
	f.wantSubjects(advance(20*time.Minute, PeerState{})) // the peer restarts
	f.wantSubjects(advance(3*time.Hour, notified))
	f.wantSubjects(advance(takeoverDelay, PeerState{Delay: time.Minute}))
	f.wantSubjects(advance(2*time.Minute, PeerState{Delay: time.Minute}), "attack")
	f.wantSubjects(advance(2*time.Hour, PeerState{}))

	alert.Key = "something else"
	f.wantSubjects(advance(time.Hour, notified), "attack", "resolved after 9h22m: attack")
}

func TestNotifierToleratesCorruptStateAndClockJump(t *testing.T) {
	f := newNotifierFixture(t)
	f.start([]byte(`{"diary": 7}`))
	f.wantSubjects(f.advance(time.Minute, Alert{Topic: testListedTopic}),
		"action required: own IP address listed on a DNSBL")

	f.now = f.now.Add(-1000 * day)
	f.wantSubjects(f.advance(time.Hour, Alert{Topic: testListedTopic}))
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

func TestResolvedAlertIsRemovedFromQueue(t *testing.T) {
	f := newNotifierFixture(t)
	x := Alert{Topic: testListedTopic, Key: "x", Text: "x is listed"}
	y := Alert{Topic: testListedTopic, Key: "y", Text: "y is listed"}

	advance := func(span time.Duration, list ...Alert) (subjects []string) {
		for end := f.now.Add(span); f.now.Before(end); f.now = f.now.Add(30 * time.Second) {
			f.Update(f.now, Snapshot{Alerts: list, AttackTopic: testAttackTopic})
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
