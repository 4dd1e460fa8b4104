package notify

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestBotnetCausesOneMessageAndHidesNoOtherAlert(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	var log alertLog
	for i := range 2 * maxAlertRecords {
		log.add(now, &Alert{Topic: blockedSenderTopic, Key: fmt.Sprint(i)})
	}

	topics := []*Topic{blockedSenderTopic, ownAddressListedTopic}
	got := log.update(now, topics, []Alert{{Topic: ownAddressListedTopic}}, PeerState{})
	if len(got) != 2 || got[0].Event == got[1].Event {
		t.Errorf("the messages are %+v, want one for each topic", got)
	}
}

func TestNewSubjectIsReportedWithinMinutes(t *testing.T) {
	for _, topic := range topics {
		t.Run(topic.Name, func(t *testing.T) {
			f := newNotifierFixture(t)
			f.AlertLog.Backoffs = map[string]topicBackoff{topic.Name: {f.now, day}} // longer than the limit

			var alerts []Alert
			for i := range 10 {
				f.restart()
				f.opts.Topics = topics
				alerts = append(alerts, Alert{Topic: topic, Key: fmt.Sprint(i)})
				if got := f.advance(topic.Delay+5*time.Minute, alerts...); len(got) != 1 {
					t.Fatalf("subject %d caused the messages %q, want one", i, got)
				}
			}
		})
	}
}

func TestHundredAccountsAreNamedOnceInFewMessages(t *testing.T) {
	var log alertLog
	var alerts []Alert
	var texts []string
	for i := range 200 {
		if i < 100 {
			login := fmt.Sprintf("user%d@example.org", i)
			alerts = append(alerts, Alert{Topic: compromisedTopic, Key: login, Text: login})
		}
		now := testStart.Add(time.Duration(i) * 3 * time.Second)
		for _, m := range log.update(now, topics, alerts, PeerState{}) {
			texts = append(texts, m.Text())
		}
	}

	if len(texts) > 5 {
		t.Errorf("got %d messages, want at most 5", len(texts))
	}
	for _, alert := range alerts {
		if n := strings.Count(strings.Join(texts, ""), alert.Key); n != 1 {
			t.Errorf("%s was named %d times, want once", alert.Key, n)
		}
	}
}

func TestSecondIncidentOfAccountIsReported(t *testing.T) {
	const subject = "action required: own IP address listed on a DNSBL"
	f := newNotifierFixture(t)
	alert := Alert{Topic: testListedTopic, Key: "anna"} // a stored record may lack Opened
	f.wantSubjects(f.advance(time.Minute, alert), subject)

	alert.Opened = testStart
	f.wantSilence(time.Minute, alert)
	f.restart()
	f.wantSilence(time.Minute, alert)

	f.restart()
	alert.Opened = f.now
	f.wantSubjects(f.advance(time.Minute, alert), subject)
}

func TestResolvedAlertsMakeRoomForNewSubject(t *testing.T) {
	f := newNotifierFixture(t)
	for i := range maxAlertRecords + 1 {
		f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: fmt.Sprint(i)})
	}
	f.wantSubjects(f.advance(time.Hour), "action required: previously accepted sender blocked (1000)")

	f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: "new"})
	f.wantSubjects(f.advance(time.Minute), "action required: previously accepted sender blocked")
}

func TestFrequentEventDoesNotDisplaceQueuedAlert(t *testing.T) {
	box := newNotifierFixture(t).outboxes[0]
	box.addLocked(&Message{Event: "hacked"})
	for range 2 * maxQueuedMessages {
		box.addLocked(&Message{Event: "sender"})
	}

	if first := box.queue[0].Event; first != "hacked" || len(box.queue) != maxQueuedMessages {
		t.Errorf("the queue has %d messages and starts with %q, want a full one with hacked", len(box.queue), first)
	}
}

func TestAccountsThatAreClearedInTurnShareResolvedMessages(t *testing.T) {
	var alerts []Alert
	for i := range 100 {
		login := fmt.Sprintf("user%d@example.org", i)
		alerts = append(alerts, Alert{Topic: compromisedTopic, Key: login, Text: login})
	}

	var log alertLog
	var texts []string
	for i := range 200 {
		now := testStart.Add(time.Duration(i) * pollInterval)
		for _, m := range log.update(now, topics, alerts[min(i, len(alerts)):], PeerState{}) {
			if m.State == StateEnds {
				texts = append(texts, m.Text())
			}
		}
	}

	if named := strings.Count(strings.Join(texts, ""), "@"); len(texts) > 15 || named != len(alerts) {
		t.Errorf("%d messages name %d accounts, want all accounts in at most 15", len(texts), named)
	}
}

func TestFullQueueDiscardsOldestMessage(t *testing.T) {
	f := newNotifierFixture(t)
	for i := range maxQueuedMessages + 1 {
		f.now = f.now.Add(maxNotifyInterval)
		f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: fmt.Sprint(i), Text: fmt.Sprintf("Sender %d.", i)})
		f.Update(f.now, Snapshot{})
	}

	const want = "Sender 1."
	if got := f.outboxes[0].queue[0].Text(); !strings.Contains(got, want) {
		t.Errorf("oldest queued message = %q, want it to contain %q", got, want)
	}
}

func TestNewAlertReplacesResolvedOneInFullTopic(t *testing.T) {
	f := newNotifierFixture(t)
	for i := range maxAlertRecords {
		f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: fmt.Sprint(i)})
	}
	f.advance(time.Hour)

	// The new alerts can use only the places of the resolved ones.
	for i := range maxAlertRecords + 1 {
		f.AddOneShot(f.now, Alert{Topic: testSenderTopic, Key: fmt.Sprint("new", i)})
	}
	f.wantSubjects(f.advance(time.Minute), "action required: previously accepted sender blocked (1000)")
}
