package notify

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
)

func TestCatalogNamesExistingTopics(t *testing.T) {
	for _, row := range health.Catalog() {
		if row.Topic != "none" && topicNamed(strings.Trim(row.Topic, "()")) == nil {
			t.Errorf("row %q of health/catalog.txt has the unknown topic %q", row.Keys, row.Topic)
		}
	}
}

func TestWarningsAreRoutedByKey(t *testing.T) {
	for key, want := range map[string]string{
		"reload":                     "agent",
		"config":                     "agent",
		"config on disk":             "",
		"task feeds":                 "agent",
		"attach":                     "packets",
		"attachments":                "agent",
		"blind passed":               "packets",
		"blind unread /var/log/mail": "logs",
		"input 0":                    "logs",
		"flood few the mail server":  "full",
		"packet flood":               "drops",
		"cluster":                    "agent",
		"cluster 000":                "",
		"own 192.0.2.1 bl.example":   "", // listingAlerts raises this alert
	} {
		var got string
		for _, alert := range alertsFromStatus(&control.Status{}, map[string]string{key: "text"}) {
			got += alert.Topic.Name
		}
		if got != want {
			t.Errorf("warning %q raises an alert with the topic %q, want %q", key, got, want)
		}
	}
}

func TestRepeatedPanicsNotifyOnce(t *testing.T) {
	panics := health.NewPanics(slog.New(slog.DiscardHandler))
	var log alertLog
	var sent []Message
	for hour := range 72 {
		panics.Guard("log line", func() { panic("test") })
		var status control.Status
		warnings := map[string]string{}
		panics.Status(&status, warnings)
		now := time.Date(2026, 3, 2, hour, 0, 0, 0, time.UTC)
		sent = append(sent, log.update(now, topics, alertsFromStatus(&status, warnings), PeerState{})...)
	}

	if len(sent) != 1 || sent[0].Event != "agent" {
		t.Errorf("hourly panics for three days sent %+v, want one message with the event agent", sent)
	}
}

func TestIntermittentPacketFloodNotifiesOnce(t *testing.T) {
	var log alertLog
	var sent []Message
	for minute := range 12 * 60 {
		warnings := map[string]string{}
		if minute%15 == 0 {
			warnings["packet flood"] = fmt.Sprint(30_000+minute, " packets per second")
		}
		now := time.Date(2026, 3, 2, 0, minute, 0, 0, time.UTC)
		sent = append(sent, log.update(now, topics, alertsFromStatus(&control.Status{}, warnings), PeerState{})...)
	}

	if len(sent) != 1 || sent[0].Event != "drops" {
		t.Errorf("a warning every 15 minutes for 12 hours sent %+v, want one message with the event drops", sent)
	}
}
