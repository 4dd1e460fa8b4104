package notify

import (
	"fmt"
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
