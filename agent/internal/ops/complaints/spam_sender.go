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
		rejection = &RejectError{Text: "this is a report of a provider about a mail from here", Hint: "`mxshieldctl complain` finds out who sent it"}
	}
	if rejection == nil {
		found := logsearch.FindMessages(ctx, in.opts.Logs(), []logsearch.Message{a.query})
		switch proof := &found.Evidence[0]; {
		case !proof.Found:
			rejection = notFoundError(a, &found)
		case proof.Outbound:
			rejection = &RejectError{Text: "one of your own users sent this mail", Hint: "`mxshieldctl accounts` shows accounts that may be hacked"}
		case a.WasResent(proof.Sender):
			rejection = &RejectError{Text: "a mailing list or a program here sent the mail on", Hint: "write to who runs the list"}
		default:
			return a.Client, proof.Time, nil
		}
	}
	return client, at, &control.Error{Status: http.StatusConflict, Text: hint.Text(rejection)}
}
