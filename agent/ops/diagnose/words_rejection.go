package diagnose

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/dnsblkey"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file composes the summary for a pasted rejection. See summary.go.

// concludeRejection sets the result and the summary for a pasted rejection by one of this site's servers.
func (inq *inquiry) concludeRejection(r pasted.Rejection) {
	inq.concludeFromFindings()

	isReplyToBlockedSender := r.IsRejectMessage()
	switch {
	case inq.answer.Result == control.ResultBlocked:
		// If the MTA itself rejected this message, unblocking the sender is not enough.
		if !r.NoResponse && !isReplyToBlockedSender {
			inq.statement.Prepend("rejection", ownRejectionText(r))
			inq.statement.AddDoubt("it was your mail server that " + rejectionVerb(r.Kind, r.Reply) + " this message")
		}
	case isReplyToBlockedSender:
		inq.addPastStatus("The sender was blocked at the time and received mxshield's reject message.",
			"it was blocked when this message was sent")
	case r.NoResponse && inq.answer.Result == control.ResultUnclear:
		inq.statement.Prepend("earlier", "Your mail server did not respond, which is what a blocked sender would see.")
	case r.NoResponse:
		past := "Your mail server did not respond at the time."
		if sender, at := inq.lastBlockedSender(); sender != "" {
			past = fmt.Sprintf("Your mail server did not respond at the time: %s was blocked at %s.",
				sender, control.LocalTime(at))
		}
		inq.addPastStatus(past, "your mail server did not respond at the time")
	default:
		inq.concludeOwnRejection(r)
	}
}

// addPastStatus adds to the current status of a sender what had happened to a pasted message, as a sentence and as a
// clause for the headline.
func (inq *inquiry) addPastStatus(sentence, clause string) {
	inq.statement.Prepend("earlier", sentence)
	inq.statement.Introduce("Current status: ")
	inq.statement.AddDoubt(clause)
	if inq.answer.Result == control.ResultFree {
		inq.statement.Add("advice", "Any message that bounced must be sent again.")
	}
}

// concludeOwnRejection sets the result and the summary for a message that the mail server itself did not accept.
func (inq *inquiry) concludeOwnRejection(r pasted.Rejection) {
	inq.conclude(control.ResultRefused, ownRejectionText(r))
	inq.remedy = ""
	kind, _ := recognize(r.Kind, r.Reply)
	inq.namesDNSBL = kind == maillog.DNSBLReject

	reason := describeRejection(r.Kind, r.Reply)
	if r.DNSBLFailed {
		reason = dnsblErrorText
	}
	if brief := briefReason(reason); brief != reason {
		start := "Your mail server " + rejectionVerb(r.Kind, r.Reply) + " this message"
		inq.statement.Shorten(control.WithReason(start, brief)+".", control.ReasonDetails(brief, reason)...)
	}

	if len(inq.answer.Senders) > 0 {
		inq.statement.Add("blocks", "None of the sending servers is blocked by mxshield.")
	}
}

// briefReason returns the form of the reason for a rejection that fits a headline. It returns "" for a reason that is
// more than one short clause, such as a long quoted reply.
func briefReason(reason string) string {
	const maxWords = 15
	switch {
	case reason == dnsblErrorText:
		return "a DNSBL is returning an error code, and the sender is not at fault"
	case reason == describeKind(maillog.RelayDenied): // without the advice
		return maillog.RelayDenied.Info().Rejection
	case len(strings.Fields(reason)) > maxWords || strings.Contains(reason, ". "):
		return ""
	}
	return reason
}

// ownRejectionText returns a sentence that explains why one of this site's servers did not accept a message.
func ownRejectionText(r pasted.Rejection) string {
	if r.DNSBLFailed {
		return "Your mail server rejected this message: " + dnsblErrorText + "."
	}
	return fmt.Sprintf("Your mail server %s this message: %s.",
		rejectionVerb(r.Kind, r.Reply), describeRejection(r.Kind, r.Reply))
}

// rejectionVerb returns "deferred" for a temporary failure, and otherwise "rejected".
func rejectionVerb(kind maillog.Kind, reply string) string {
	if kind == maillog.Greylisted || strings.HasPrefix(reply, "4") {
		return "deferred"
	}
	return "rejected"
}

// maxBounceDelay is slightly more than the longest retry period of an MTA that follows RFC 5321, section 4.5.4.1.
const maxBounceDelay = 7 * 24 * time.Hour

// lastBlockedSender returns the sender that was blocked last, if the block is recent enough to have caused a bounce.
func (inq *inquiry) lastBlockedSender() (sender string, at time.Time) {
	for _, s := range inq.answer.Senders[:min(len(inq.answer.Senders), maxExplainedSenders)] {
		why := s.Why
		if why == nil {
			found, err := inq.Blocklist.Why(s.Prefix)
			if err != nil {
				continue // the diagnosis is still useful without this sender's block history
			}
			why = &found
		}

		for _, entry := range why.History {
			if entry.Action == "block" && entry.Time.After(at) && inq.now.Sub(entry.Time) < maxBounceDelay {
				sender = control.ShortPrefix(entry.Prefix)
				at = entry.Time
			}
		}
	}
	return sender, at
}

// concludeElsewhere sets the result and the summary for mail that another site's server did not accept.
func (inq *inquiry) concludeElsewhere(server string, r pasted.Rejection) {
	server = cmp.Or(server, "another server")
	if r.NoResponse {
		start := "There was no response from " + server
		inq.conclude(control.ResultElsewhere, start+". That is not one of your servers.")
		inq.statement.Shorten(start + ", which is not one of your servers.")
		return
	}

	start := "This message was rejected by " + server + ", not by your mail server"
	inq.conclude(control.ResultElsewhere, start+".")
	if r.Reply != "" {
		inq.statement.Result = start + ": " + quoted(r.Reply)
		inq.statement.Shorten(start + ".") // the answer has the reply in a field
	}
}

// quoted puts untrusted text in double quotes, without control characters and access keys of DNSBLs.
func quoted(s string) string {
	return `"` + strings.ReplaceAll(control.Printable(dnsblkey.Mask(s)), `"`, `'`) + `"`
}
