package allowance

import (
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestPendingRecipientIsAtMostOneHit(t *testing.T) {
	for want, result := range map[int16]maillog.Kind{2: maillog.Recipient, 0: maillog.UnknownRecipient} {
		pending := maillog.Event{Kind: maillog.Recipient, Pending: 1}
		final := maillog.Event{Kind: result, User: 1, Pending: -1}

		var l Ledger
		var hits int16
		for _, e := range []maillog.Event{{Kind: maillog.Delivered}, pending, pending, final, final} {
			hits += l.CountHits(&e)
		}
		if hits != want {
			t.Errorf("two recipients that end as %s count as %d hits, want %d", result, hits, want)
		}
	}
}

func TestHitsWhileAnotherMessageAwaitsItsRecipient(t *testing.T) {
	for name, tt := range map[string]struct {
		event maillog.Event
		want  int16
	}{
		"message with three recipients":   {maillog.Event{Kind: maillog.Delivered, Pending: 3}, 3},
		"delivery of a pending recipient": {maillog.Event{Kind: maillog.Recipient, User: 1, Pending: -1}, 0},
		"bounce of a pending recipient":   {maillog.Event{Kind: maillog.UnknownRecipient, User: 1, Pending: -1}, -1},
	} {
		var l Ledger
		l.CountHits(&maillog.Event{Kind: maillog.Delivered})
		if got := l.CountHits(&tt.event); got != tt.want {
			t.Errorf("%s: CountHits = %d, want %d", name, got, tt.want)
		}
	}
}

func TestHitReplacesGreylistedRecipient(t *testing.T) {
	table := newTable()
	table.Get(client, t0).Greylisted = 5
	if l := table.add(Update{Hits: 3}, 0); l.Hits != 3 || l.Greylisted != 2 {
		t.Errorf("the ledger has %g hits and %g greylisted recipients, want 3 and 2", l.Hits, l.Greylisted)
	}
}
