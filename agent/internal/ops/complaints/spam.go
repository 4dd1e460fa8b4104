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

// SenderOf finds out who sent a spam that a user has. The log must know the message, because anybody can write a Received line.
func (c *Inbox) SenderOf(ctx context.Context, text []byte) (client netip.Addr, at time.Time, err error) {
	a, refusal := c.read("", control.Complaint{Text: text, Reporter: "report"})
	if refusal == nil && a.Feedback {
		refusal = &Refusal{Text: "this is a report of a provider about a mail from here", Hint: "`mxshieldctl complain` finds out who sent it"}
	}
	if refusal == nil {
		found := logsearch.FindLetters(ctx, c.o.Logs(), []logsearch.Letter{a.letter})
		switch proof := &found.Proofs[0]; {
		case !proof.Found:
			refusal = notFound(a, &found)
		case proof.Own:
			refusal = &Refusal{Text: "one of your own users sent this mail", Hint: "`mxshieldctl accounts` shows accounts that may be hacked"}
		case a.Resent(proof.Sender):
			refusal = &Refusal{Text: "a mailing list or a program here sent the mail on", Hint: "write to who runs the list"}
		default:
			return a.Client, proof.Time, nil
		}
	}
	return client, at, &control.Error{Status: http.StatusConflict, Text: hint.Text(refusal)}
}
