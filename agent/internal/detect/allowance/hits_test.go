package allowance

import (
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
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
