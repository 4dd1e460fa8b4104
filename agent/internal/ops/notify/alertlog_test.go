package notify

import (
	"encoding/json"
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
	d := &notifierFixture{t: t, now: testStart}
	d.start(nil)
	return d
}

func (d *notifierFixture) start(saved []byte) {
	d.Notifier = New(Options{
		Node:     "mx1",
		Topics:   []*Topic{testListedTopic, testLogsTopic, testSenderTopic, testAttackTopic},
		Saved:    saved,
		Log:      slog.New(slog.DiscardHandler),
		Channels: []Channel{{Kind: "mail", To: "a@example.org"}},
	})
}

// restart simulates a clean restart, which saves the state and then restores it.
func (d *notifierFixture) restart() {
	d.t.Helper()
	d.dirty = true
	b, ok := d.Save()
	if !ok {
		d.t.Fatal("Save returned no state")
	}
	d.start(b)
}

// advance moves the clock forward while the given alerts are active, and returns the subjects of the resulting
// messages.
func (d *notifierFixture) advance(span time.Duration, alerts ...Alert) (subjects []string) {
	for end := d.now.Add(span); d.now.Before(end); {
		d.now = d.now.Add(30 * time.Second)
		d.Update(d.now, Snapshot{Alerts: alerts, AttackTopic: testAttackTopic, DroppedPackets: d.packets})
		for _, m := range d.outboxes[0].queue {
			if len(m.Lines) > 10 {
				d.t.Errorf("%d lines:\n%s", len(m.Lines), m.Text())
			}
			subjects = append(subjects, m.Subject)
		}
		d.outboxes[0].queue = nil
	}
	return subjects
}

func (d *notifierFixture) wantSubjects(got []string, want ...string) {
	d.t.Helper()
	if strings.Join(got, "|") != strings.Join(want, "|") {
		d.t.Errorf("at %s:\n got %q\nwant %q", d.now.Format("Mon 15:04"), got, want)
	}
}

func TestAlertIsSentOnceAndResolvedAcrossRestarts(t *testing.T) {
	d := newNotifierFixture(t)
	x := Alert{Topic: testListedTopic, Key: "x", Text: "x is listed"}
	d.wantSubjects(d.advance(time.Hour, x), "action required: own IP address listed on a DNSBL")
	d.restart()
	d.wantSubjects(d.advance(5*time.Hour, x))
	d.wantSubjects(d.advance(20 * time.Minute))
	d.restart() // the restart resets the resolve timeout
	d.wantSubjects(d.advance(20 * time.Minute))
	d.wantSubjects(d.advance(20*time.Minute), "resolved after 6h20m: own IP address listed on a DNSBL")
	d.wantSubjects(d.advance(48 * time.Hour))
}

// An alert that flaps all day causes few messages, and a brief one causes none.
func TestFlappingAlertSendsFewMessages(t *testing.T) {
	d := newNotifierFixture(t)
	x := Alert{Topic: testLogsTopic, Key: "x"}
	d.wantSubjects(d.advance(time.Minute, x))
	d.wantSubjects(d.advance(2 * time.Hour))
	var all []string
	for range 40 { // flaps every half hour for 20 hours
		all = append(all, d.advance(10*time.Minute, x)...)
		all = append(all, d.advance(20*time.Minute)...)
	}
	d.wantSubjects(all, "action required: mail log is not being read")
	d.wantSubjects(d.advance(time.Hour), "resolved after 19h40m: mail log is not being read")
	all = nil
	for range 24 { // flaps every two hours for two days
		all = append(all, d.advance(time.Hour, x)...)
		all = append(all, d.advance(time.Hour)...)
	}
	if len(all) > 8 {
		t.Errorf("%d messages: %q", len(all), all)
	}
}

// Alerts that fire together share one message, and those that follow shortly afterwards share a second one.
func TestSimultaneousAlertsAreGrouped(t *testing.T) {
	d := newNotifierFixture(t)
	var many []Alert
	for i := range 300 {
		many = append(many, Alert{Topic: testListedTopic, Key: fmt.Sprint(i), Text: fmt.Sprint("listed: ", i)})
	}
	d.wantSubjects(d.advance(time.Minute, many[:200]...), "action required: own IP address listed on a DNSBL (200)")
	d.wantSubjects(d.advance(58*time.Minute, many...))
	d.wantSubjects(d.advance(2*time.Minute, many...), "action required: own IP address listed on a DNSBL (100)")
	d.wantSubjects(d.advance(time.Hour), "resolved after 1h1m: own IP address listed on a DNSBL")
}

func TestOneShotAlertIsSentOnceAcrossRestart(t *testing.T) {
	d := newNotifierFixture(t)
	d.AddOneShot(d.now, Alert{Topic: testSenderTopic, Key: "192.0.2.1", Text: "192.0.2.1 is blocked"})
	d.wantSubjects(d.advance(time.Minute), "action required: previously accepted sender blocked")
	d.AddOneShot(d.now, Alert{Topic: testSenderTopic, Key: "192.0.2.2", Text: "192.0.2.2 is blocked"})
	d.restart()
	d.wantSubjects(d.advance(2*time.Hour), "action required: previously accepted sender blocked")
	d.wantSubjects(d.advance(50 * time.Hour))
}

func (d *notifierFixture) blockSources(n int, each time.Duration) (all []string) {
	for i := range n {
		d.blocked++
		d.RecordBlock(netip.PrefixFrom(netip.AddrFrom4([4]byte{198, 18, byte(d.blocked / 256), byte(d.blocked)}), 32), d.now, true)
		if i%100 == 99 {
			all = append(all, d.advance(each)...)
		}
	}
	return all
}

func TestAttackSendsOneMessageWithCorrectCounts(t *testing.T) {
	d := newNotifierFixture(t)
	d.wantSubjects(append(d.blockSources(10_000, 30*time.Second), d.advance(time.Hour)...),
		"under attack: 600 clients blocked, from 3 networks; mitigated, no action needed", "resolved after 1h: attack")

	d = newNotifierFixture(t)
	for range 30 { // builds a baseline of 30 hours with 60 blocks each
		for range 60 {
			d.blockSources(1, 0)
			d.wantSubjects(d.advance(time.Minute))
		}
	}
	d.restart()
	d.wantSubjects(append(d.blockSources(2000, 30*time.Second), d.advance(5*time.Minute)...), "under attack: 120 times the usual rate, from 2 networks; mitigated, no action needed")
	if !strings.Contains(d.alertLog.Records["attack "].Text, " 2,000 clients blocked") {
		t.Errorf("%q", d.alertLog.Records["attack "].Text)
	}
}

// The kernel's drop counter continues across a restart of the agent, and resets when the BPF maps are recreated.
func TestDropCountSurvivesRestartAndCounterReset(t *testing.T) {
	d := newNotifierFixture(t)
	d.packets = 50_000_000 // dropped before the agent started
	d.wantSubjects(d.advance(time.Hour))
	d.packets += 1000
	d.wantSubjects(d.advance(time.Hour))
	d.restart()
	d.packets += 30_000_000
	d.wantSubjects(d.advance(time.Hour))
	d.packets = 500
	d.wantSubjects(d.advance(time.Hour))
	if d.weeklySummary.Dropped != 30_001_500 {
		t.Errorf("%d dropped", d.weeklySummary.Dropped)
	}
	d.packets += 1_000_000
	d.wantSubjects(d.advance(time.Hour), "under attack: 1.0 million packets dropped; mitigated, no action needed", "resolved after 10m: attack")
}

func TestWeeklySummaryIsSentOnMonday(t *testing.T) {
	d := newNotifierFixture(t)
	d.AddCounts(WeeklyCounts{Unblocked: 2, Exempted: 7})
	d.blockSources(12, 0)
	d.wantSubjects(d.advance(4*day + 17*time.Hour + 59*time.Minute)) // until Monday 06:59 local time
	d.Update(testStart.Add(4*day+18*time.Hour), Snapshot{NextStep: "look\nhere"})
	m := d.outboxes[0].queue
	if len(m) != 1 || !m[0].NeedsAction || m[0].Subject != "weekly summary: 12 blocked, 2 manually unblocked" || !strings.Contains(m[0].Text(), "Next step: look here\n") {
		b, _ := json.Marshal(m)
		t.Fatalf("%s", b)
	}
	d.outboxes[0].queue = nil
	d.now = testStart.Add(4*day + 18*time.Hour)
	d.restart()
	d.wantSubjects(d.advance(7*day - time.Minute))
	d.wantSubjects(d.advance(time.Minute), "weekly summary: 0 blocked, 0 manually unblocked")
}

// Fifty nodes detect the same alert at different times, and only one sends a notification.
func TestOnlyOneNodeSendsClusterWideAlert(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "all see it", ClusterWide: true}
	var members []*notifierFixture
	for i := range 50 {
		d := newNotifierFixture(t)
		d.opts.Topics = append(d.opts.Topics, shared)
		d.now = d.now.Add(time.Duration(i*7%30) * time.Second)
		members = append(members, d)
	}
	var all []string
	pass := func(looks int, alerts ...Alert) {
		for range looks {
			for i, d := range members {
				o := PeerState{
					Notified: map[uint32]bool{0: true},
					Delay:    min(time.Duration(i)*time.Minute, 10*time.Minute),
				}
				for _, other := range members {
					if other != d {
						for _, mark := range other.NotifiedHashes() {
							o.Notified[mark] = true
						}
					}
				}
				d.now = d.now.Add(30 * time.Second)
				d.Update(d.now, Snapshot{Alerts: alerts, AttackTopic: testAttackTopic, Peers: o})
				for _, m := range d.outboxes[0].queue {
					all = append(all, fmt.Sprint(i, " ", m.Subject))
				}
				d.outboxes[0].queue = nil
			}
		}
	}
	pass(100, Alert{Topic: shared, Key: "x"}, Alert{Topic: testListedTopic})
	if len(all) != 51 || !slices.Contains(all, "0 all see it") {
		t.Errorf("%d messages: %q", len(all), all)
	}
	all = nil
	members = append(members[:20], members[21:]...) // a node that sent nothing leaves the cluster
	pass(100, Alert{Topic: testListedTopic})
	if len(all) != 1 || all[0] != "0 resolved after 50m: all see it" {
		t.Errorf("%d messages: %q", len(all), all)
	}
}

func TestUndeliveredAlertDoesNotSuppressPeerNotifications(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "attack", ClusterWide: true}
	d := newNotifierFixture(t)
	d.opts.Topics = []*Topic{shared}
	d.Update(d.now, Snapshot{Alerts: []Alert{{Topic: shared}}, AttackTopic: testAttackTopic})
	if hashes := d.NotifiedHashes(); len(d.outboxes[0].queue) != 1 || len(hashes) > 0 {
		t.Errorf("%d messages are queued, and peers are sent %v", len(d.outboxes[0].queue), hashes)
	}
	d.recordAttempt(d.outboxes[0], d.outboxes[0].queue[0], errors.New("the mail server is full"), d.now)
	if hashes := d.NotifiedHashes(); len(hashes) > 0 {
		t.Errorf("after a failed delivery, peers are sent %v", hashes)
	}
	d.recordAttempt(d.outboxes[0], d.outboxes[0].queue[0], nil, d.now)
	if hashes := d.NotifiedHashes(); !slices.Equal(hashes, []uint32{alertHash("shared ")}) {
		t.Errorf("after the delivery, peers are sent %v", hashes)
	}
}

// A peer has reported an attack and its end. The attack continues on this node, which therefore reports it.
func TestNodeNotifiesAfterPeerStopsAnnouncingAlert(t *testing.T) {
	shared := &Topic{Name: "shared", Subject: "attack", ClusterWide: true}
	d := newNotifierFixture(t)
	d.opts.Topics = []*Topic{shared}
	alert := Alert{Topic: shared}
	advance := func(span time.Duration, peers PeerState) (subjects []string) {
		for end := d.now.Add(span); d.now.Before(end); {
			d.now = d.now.Add(30 * time.Second)
			d.Update(d.now, Snapshot{Alerts: []Alert{alert}, AttackTopic: testAttackTopic, Peers: peers})
		}
		for _, m := range d.outboxes[0].queue {
			subjects = append(subjects, m.Subject)
		}
		d.outboxes[0].queue = nil
		return subjects
	}
	notified := PeerState{Notified: map[uint32]bool{alertHash("shared "): true}, Delay: time.Minute}
	d.wantSubjects(advance(3*time.Hour, notified))
	d.wantSubjects(advance(20*time.Minute, PeerState{})) // the peer restarts
	d.wantSubjects(advance(3*time.Hour, notified))
	d.wantSubjects(advance(takeoverDelay, PeerState{Delay: time.Minute}))
	d.wantSubjects(advance(2*time.Minute, PeerState{Delay: time.Minute}), "attack")
	d.wantSubjects(advance(2*time.Hour, PeerState{}))
	alert.Key = "something else"
	d.wantSubjects(advance(time.Hour, notified), "attack", "resolved after 9h22m: attack")
}

func TestNotifierToleratesCorruptStateAndClockJump(t *testing.T) {
	d := newNotifierFixture(t)
	d.start([]byte(`{"diary": 7}`))
	d.wantSubjects(d.advance(time.Minute, Alert{Topic: testListedTopic}), "action required: own IP address listed on a DNSBL")
	d.now = d.now.Add(-1000 * day)
	d.wantSubjects(d.advance(time.Hour, Alert{Topic: testListedTopic}))
	d.wantSubjects(d.advance(time.Hour), "resolved after 1m: own IP address listed on a DNSBL")
	d.wantSubjects(d.advance(time.Minute, Alert{Topic: testLogsTopic}, Alert{Topic: testListedTopic, Key: "other"}), "action required: own IP address listed on a DNSBL")
}

func TestSanitizeRemovesControlCharactersAndTruncates(t *testing.T) {
	for s, want := range map[string]string{
		"a\r\nBcc: x@example.org": "a Bcc: x@example.org", "a\x1b[31mb\x00": "a [31mb", "\u202egnp.exe\u200b": "gnp.exe", "\xff\xfeä": "ä",
		strings.Repeat("ä", 50): strings.Repeat("ä", 29) + "…",
	} {
		if got := Sanitize(s, 30); got != want {
			t.Errorf("Sanitize(%q) = %q, want %q", s, got, want)
		}
	}
}

func TestResolvedAlertIsRemovedFromQueue(t *testing.T) {
	d := newNotifierFixture(t)
	x := Alert{Topic: testListedTopic, Key: "x", Text: "x is listed"}
	y := Alert{Topic: testListedTopic, Key: "y", Text: "y is listed"}
	advance := func(span time.Duration, list ...Alert) (subjects []string) {
		for end := d.now.Add(span); d.now.Before(end); d.now = d.now.Add(30 * time.Second) {
			d.Update(d.now, Snapshot{Alerts: list, AttackTopic: testAttackTopic})
		}
		for _, m := range d.outboxes[0].queue {
			subjects = append(subjects, m.Subject)
		}
		return subjects
	}
	d.wantSubjects(advance(time.Hour, x, y), "action required: own IP address listed on a DNSBL (2)")
	d.wantSubjects(advance(time.Hour, y), "action required: own IP address listed on a DNSBL (2)", "resolved after 1h: own IP address listed on a DNSBL")
	d.wantSubjects(advance(time.Hour), "resolved after 1h: own IP address listed on a DNSBL", "resolved after 2h: own IP address listed on a DNSBL")
}
