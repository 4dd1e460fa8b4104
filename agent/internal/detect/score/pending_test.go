package score

import (
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

func TestPendingCreditIsTakenBack(t *testing.T) {
	for _, tt := range []struct {
		name                     string
		recipients, unknownEvery int
		restarts                 bool
		wantBlocks               int
	}{
		{"guesses", 13, 1, false, 1},
		{"guesses with a restart", 13, 1, true, 1},
		{"guesses beyond the limit of credit", 300, 1, false, 1},
		{"mailing beyond the limit of credit", 1000, 4, false, 0},
	} {
		srv := newServer()
		srv.observe(maillog.Event{Kind: maillog.Delivered})
		for range tt.recipients {
			srv.observe(maillog.Event{Kind: maillog.Recipient, Pending: 1})
		}
		if tt.restarts {
			srv.pendingCredit.Delete(srv.keys.sourceKey(src))
		}

		for i := 1; i <= tt.recipients; i++ {
			e := maillog.Event{Kind: maillog.Recipient, User: nameHash(i), Pending: -1}
			if i%tt.unknownEvery == 0 {
				e.Kind = maillog.UnknownRecipient
			}
			srv.observe(e)
		}
		srv.wantBlocks(t, tt.name, tt.wantBlocks)
	}
}
