package anomaly

import (
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/scripts/loggen/month"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// The synthetic log of a month includes newsletters, a Christmas mailing, a new phone and a traveller. Each of its
// three compromised accounts is detected within 50 messages, and no other account raises an alarm.
func TestSyntheticMonthFlagsOnlyCompromisedAccounts(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	const seed = 1 // also in long runs, because the detector is statistical, and this test allows no error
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
	simulated := month.New(o)
	loginOfSpam := map[string]string{} // maps a queue ID to its login
	for _, h := range simulated.Hacked {
		for _, id := range h.Bad {
			loginOfSpam[id] = h.Login
		}
	}

	detector := New(Options{Seed: 1, Retention: 30 * 24 * time.Hour})
	parser := maillog.New(maillog.Options{Seed: 1, Outgoing: true})
	var e maillog.Event
	var out maillog.Outgoing
	sent := map[string]int{}   // spam messages by login
	seen := map[string]bool{}  // by queue ID
	found := map[string]bool{} // by login

	for _, line := range simulated.Lines {
		isEvent := parser.Parse([]byte(line), month.Start.AddDate(0, 1, 0), &e)
		if isEvent && e.Kind == maillog.AuthSuccess {
			detector.ObserveLogin(string(e.Login), e.Source, e.Time)
		}
		if !parser.Outgoing(&out) {
			continue
		}

		id := string(out.QueueID)
		if login := loginOfSpam[id]; login != "" && !seen[id] {
			seen[id] = true
			sent[login]++
		}

		alarm, ok := detector.ObserveDelivery(&out)
		spam := sent[alarm.Name]
		switch {
		case !ok: // no alarm
		case spam == 0:
			t.Errorf("%+v: false alarm about %s: %s", o, alarm.Name, alarm.Text)
		case spam > 50:
			t.Errorf("%+v: %s was detected after %d messages, want at most 50: %s", o, alarm.Name, spam, alarm.Text)
			fallthrough
		default:
			found[alarm.Name] = true
			t.Logf("%s after %d messages: %s", alarm.Name, spam, alarm.Text)
		}
	}

	for _, h := range simulated.Hacked {
		if !found[h.Login] {
			t.Errorf("%+v: %s raised no alarm, want one", o, h.Login)
		}
	}
}
