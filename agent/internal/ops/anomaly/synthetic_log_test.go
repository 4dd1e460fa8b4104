package anomaly

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/month"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// The synthetic log of a month includes newsletters, a Christmas mailing, a new phone and a traveller. Each of its
// three compromised accounts is detected within 50 messages, and no other account raises an alarm.
func TestSyntheticMonthFlagsOnlyCompromisedAccounts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	seed := seeds.ForTest(t)
	months := uint64(1)
	if testenv.Long.IsMet() {
		months = 25
	}
	for i := range months {
		checkSyntheticMonth(t, month.Options{Seed: seed + i})
		checkSyntheticMonth(t, month.Options{Seed: seed + i, Exim: true})
	}
}

func checkSyntheticMonth(t *testing.T, o month.Options) {
	t.Helper()
	m := month.New(o)
	bad := map[string]string{} // maps a queue ID to its login
	for _, h := range m.Hacked {
		for _, id := range h.Bad {
			bad[id] = h.Login
		}
	}
	b := New(Options{Seed: 1, Retention: 30 * 24 * time.Hour})
	p := maillog.New(maillog.Options{Seed: 1, Outgoing: true})
	var e maillog.Event
	var out maillog.Outgoing
	sent := map[string]int{}
	seen := map[string]bool{}
	found := map[string]bool{}
	for _, line := range m.Lines {
		if p.Parse([]byte(line), month.Start.AddDate(0, 1, 0), &e) && e.Kind == maillog.AuthSuccess {
			b.ObserveLogin(string(e.Login), e.Source, e.Time)
		}
		if !p.Outgoing(&out) {
			continue
		}
		if h := bad[string(out.QueueID)]; h != "" && !seen[string(out.QueueID)] {
			seen[string(out.QueueID)] = true
			sent[h]++
		}
		a, alarm := b.ObserveDelivery(&out)
		switch {
		case !alarm:
		case sent[a.Name] == 0:
			t.Errorf("%+v: false alarm about %s: %s", o, a.Name, a.Text)
		case sent[a.Name] > 50:
			t.Errorf("%+v: %s was found after %d messages: %s", o, a.Name, sent[a.Name], a.Text)
			fallthrough
		default:
			found[a.Name] = true
			t.Logf("%s after %d messages: %s", a.Name, sent[a.Name], a.Text)
		}
	}
	for _, h := range m.Hacked {
		if !found[h.Login] {
			t.Errorf("%+v: %s was not found", o, h.Login)
		}
	}
}
