package complaints

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
)

// SenderOf returns the client that delivered the spam message in text, and the time of delivery, so that the client can
// be reported to its provider. The mail log must confirm the message, because Received fields can be forged. Unlike
// Complain, SenderOf searches the log at once and counts no complaint.
func (in *Inbox) SenderOf(ctx context.Context, text []byte) (client netip.Addr, at time.Time, err error) {
	const isFromJunk = true // the report is about text itself, even if that has another message attached
	complaint, err := Parse(text, in.isInternal, isFromJunk)
	if err != nil {
		return client, at, conflict(err)
	}
	if complaint.IsFeedbackReport {
		return client, at, conflict(&RejectError{
			Text: "the input is a feedback loop (ARF) report about mail sent from this host",
			Hint: "pass it to `mxshieldctl complain` to find the account that sent the mail",
		})
	}

	queries := []logsearch.Message{logQueryFor(complaint)}
	found := logsearch.FindMessages(ctx, in.opts.Logs(), queries)
	proof := &found.Evidence[0]
	if !proof.Found {
		return client, at, conflict(notFoundError(complaint, &found))
	}
	if proof.Outbound {
		return client, at, conflict(&RejectError{
			Text: "the message was sent by one of your own users", Hint: hintCheckAccounts,
		})
	}
	if complaint.WasResent(proof.Sender) {
		return client, at, conflict(&RejectError{
			Text: "the message was resent by a local mailing list or program", Hint: hintContactList,
		})
	}
	return complaint.Client, proof.Time, nil
}

// conflict returns the API error for a message that cannot be reported.
func conflict(err error) error {
	return &control.Error{Status: http.StatusConflict, Text: hint.Text(err)}
}
