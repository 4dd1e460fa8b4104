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

// SenderOf returns the client that delivered a spam message, and the time of delivery. The log must confirm the
// message, because Received fields can be forged.
func (in *Inbox) SenderOf(ctx context.Context, text []byte) (client netip.Addr, at time.Time, err error) {
	a, rejection := in.parseRequest("", control.Complaint{Text: text, Reporter: "report"})
	if rejection == nil && a.IsFeedbackReport {
		rejection = &RejectError{
			Text: "the input is a feedback loop (ARF) report about mail sent from this host",
			Hint: "pass it to `mxshieldctl complain` to find the account that sent the mail",
		}
	}
	if rejection == nil {
		found := logsearch.FindMessages(ctx, in.opts.Logs(), []logsearch.Message{a.query})
		switch proof := &found.Evidence[0]; {
		case !proof.Found:
			rejection = notFoundError(a, &found)
		case proof.Outbound:
			rejection = &RejectError{
				Text: "the message was sent by one of your own users",
				Hint: "run `mxshieldctl accounts` to check for compromised accounts",
			}
		case a.WasResent(proof.Sender):
			rejection = &RejectError{
				Text: "the message was resent by a local mailing list or program",
				Hint: "contact the owner of the mailing list",
			}
		default:
			return a.Client, proof.Time, nil
		}
	}
	return client, at, &control.Error{Status: http.StatusConflict, Text: hint.Text(rejection)}
}
