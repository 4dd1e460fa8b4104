package score

import (
	"fmt"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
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

func TestMailingIsNotBlockedAfterItsPendingCreditHasDecayed(t *testing.T) {
	for _, recipients := range []int{40, 100, 200, 1000} {
		srv := newServer()
		srv.observe(maillog.Event{Kind: maillog.Delivered})
		for range recipients {
			srv.observe(maillog.Event{Kind: maillog.Recipient, Pending: 1})
		}
		srv.wait(5 * 24 * time.Hour)

		for i := 1; i <= recipients; i++ {
			// Only 20 deliveries earn credit, because the others are to the same mailboxes.
			e := maillog.Event{Kind: maillog.Recipient, User: nameHash(1 + i%20), Pending: -1}
			if i > recipients-15 {
				e.User = nameHash(i)
				e.Kind = maillog.UnknownRecipient
			}
			srv.observe(e)
		}
		srv.wantBlocks(t, fmt.Sprint(recipients, " recipients"), 0)
	}
}

func TestPendingListMembersLeaveEarlierCredit(t *testing.T) {
	srv := newServer()
	for i := 1; i <= 10; i++ {
		srv.observe(maillog.Event{Kind: maillog.Delivered})
		srv.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(i)})
	}

	srv.observe(maillog.Event{Kind: maillog.Delivered, Pending: 300})
	for range 300 {
		srv.observe(maillog.Event{Kind: maillog.Recipient, User: nameHash(1), Pending: -1})
	}

	for i := range 20 {
		srv.observe(maillog.Event{Kind: maillog.UnknownRecipient, User: nameHash(100 + i)})
	}
	srv.wantBlocks(t, "10 valid and 20 unknown recipients", 0)
}
