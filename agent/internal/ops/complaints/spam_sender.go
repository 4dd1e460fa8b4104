package complaints

import (
	"context"
	"net/http"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
)

// SenderOf returns the client that delivered the spam message in text, and the time of delivery, so that the client can
// be reported to its provider. The mail log must confirm the message, because Received fields can be forged. Unlike
// Complain, SenderOf searches the log at once and counts no complaint.
func (in *Inbox) SenderOf(ctx context.Context, text []byte) (client netip.Addr, at time.Time, err error) {
	// With a Reporter, the request is about text itself, even if that has another message attached.
	pending, err := in.parseRequest("", control.Complaint{Text: text, Reporter: "report"})
	if err != nil {
		return client, at, conflict(err)
	}
	if pending.IsFeedbackReport {
		return client, at, conflict(&RejectError{
			Text: "the input is a feedback loop (ARF) report about mail sent from this host",
			Hint: "pass it to `mxshieldctl complain` to find the account that sent the mail",
		})
	}

	found := logsearch.FindMessages(ctx, in.opts.Logs(), []logsearch.Message{pending.query})
	switch proof := &found.Evidence[0]; {
	case !proof.Found:
		err = notFoundError(pending, &found)
	case proof.Outbound:
		err = &RejectError{Text: "the message was sent by one of your own users", Hint: hintCheckAccounts}
	case pending.WasResent(proof.Sender):
		err = &RejectError{Text: "the message was resent by a local mailing list or program", Hint: hintContactList}
	default:
		return pending.Client, proof.Time, nil
	}
	return client, at, conflict(err)
}

// conflict returns the API error for a message that cannot be reported.
func conflict(err error) error {
	return &control.Error{Status: http.StatusConflict, Text: hint.Text(err)}
}
