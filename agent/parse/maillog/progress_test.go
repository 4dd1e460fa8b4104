package maillog

import (
	"testing"
	"time"
)

func TestProgress(t *testing.T) {
	const (
		postfix = "Dec 23 10:16:00 mx1 postfix/"
		filter  = postfix + "smtp[9]: 4A1B2C3D01: to=<pat@example.org>, relay=127.0.0.1[127.0.0.1]:10024, " +
			"delay=1, delays=0/0/0/1, "
		local = postfix + "local[9]: 4A1B2C3D01: to=<pat@example.org>, relay=local, delay=1, delays=0/0/0/1, "
		exim  = "2026-12-23 10:16:00 [812] 1tPabc-000101-4X "
	)

	for _, tt := range []struct {
		line, nextID string
		failure      Failure
		reason       string
	}{
		{line: local + "dsn=2.0.0, status=sent (delivered to maildir)"},
		{line: local + "dsn=4.2.2, status=deferred (mailbox full)"},
		{line: local + "dsn=5.2.2, status=bounced (mailbox full)", failure: Undeliverable, reason: "mailbox full"},
		{
			line:    postfix + "qmgr[8]: 4A1B2C3D01: from=<joe@example.net>, status=expired, returned to sender",
			failure: Undeliverable, reason: "expired",
		},
		{
			line:    postfix + "qmgr[8]: 4A1B2C3D01: from=<joe@example.net>, status=force-expired, returned to sender",
			failure: Undeliverable, reason: "expired",
		},
		{
			line:    filter + "dsn=2.7.0, status=sent (250 2.7.0 Ok, discarded, id=01234-05 - spam)",
			failure: Discarded, reason: "250 2.7.0 Ok, discarded, id=01234-05 - spam",
		},
		{
			line:   filter + "dsn=2.0.0, status=sent (250 2.0.0 from MTA(smtp:[127.0.0.1]:10025): 250 2.0.0 Ok: queued as 5F6E7D8C01)",
			nextID: "5F6E7D8C01",
		},
		{line: exim + "=> pat <pat@example.org> R=local_user T=maildir_home"},
		{line: exim + "== pat@example.org R=local_user T=maildir_home defer (-22): mailbox is full"},
		{
			line:    exim + "** pat@example.org R=local_user T=maildir_home: mailbox is full",
			failure: Undeliverable, reason: "mailbox is full",
		},
		{
			line:    exim + "=> :blackhole: <pat@example.org> R=system_aliases",
			failure: Discarded, reason: ":blackhole: <pat@example.org> R=system_aliases",
		},

		// A client's text cannot make a message fail.
		{line: exim + `<= joe@example.net H=a.example [192.0.2.1] P=esmtp S=900 T="x ** pat@example.org: full"`},
		{line: local + "dsn=2.0.0, status=sent (x, status=bounced (y))"},
	} {
		got := New(Options{}).Progress([]byte(tt.line), time.Date(2026, 12, 24, 0, 0, 0, 0, time.UTC))

		if !isOneOf(got.QueueID, "4A1B2C3D01", "1tPabc-000101-4X") {
			t.Errorf("%s\nQueueID = %q", tt.line, got.QueueID)
		}
		hasOtherReason := tt.failure != "" && string(got.Reason) != tt.reason
		if got.Failure != tt.failure || string(got.NextID) != tt.nextID || hasOtherReason {
			t.Errorf("%s\ngot the failure %q (%s) and the next ID %q, want %q (%s) and %q",
				tt.line, got.Failure, got.Reason, got.NextID, tt.failure, tt.reason, tt.nextID)
		}
	}
}
