package diagnose

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file describes what a pasted text reports about the fate of a message.

// describeOwnRejection writes the first sentence about a message that the mail server itself did not accept.
func (w *wording) describeOwnRejection() {
	r := w.report.Rejection
	w.Result = ownRejectionText(r)

	kind, _ := recognize(r.Kind, r.Reply)
	w.namesDNSBL = kind == maillog.DNSBLReject
	reason := reasonText(r)
	if brief := briefReason(reason); brief != reason {
		start := "Your mail server " + rejectionVerb(r.Kind, r.Reply) + " this message"
		w.Shorten(control.WithReason(start, brief)+".", control.ReasonDetails(brief, reason)...)
	}

	if len(w.servers) > 0 && len(w.doubtful) == 0 {
		w.Add("blocks", "None of the sending servers is blocked by mxshield.")
	}
}

// describePastedRejection adds what had happened to a pasted message to the current status of its sender.
func (w *wording) describePastedRejection() {
	r := w.report.Rejection
	switch {
	case w.report.origin == unknownOrigin:
		w.describeUnattributedReply()
	case w.report.origin != ownOrigin || w.cause == pastedRejection:
	case !r.NoResponse && !r.IsRejectMessage(): // an unblock is then not enough
		w.Prepend("rejection", ownRejectionText(r))
		w.AddDoubt("it was your mail server that " + rejectionVerb(r.Kind, r.Reply) + " this message")
	case w.cause <= senderBlocked: // the block explains it
	case r.IsRejectMessage():
		w.addPastStatus("The sender was blocked at the time and received mxshield's reject message.",
			"it was blocked when this message was sent")
	default:
		w.describeTimeout()
	}
}

// describeTimeout adds that this site has not responded to a sender that is not known to be blocked now.
func (w *wording) describeTimeout() {
	const clause = "your mail server did not respond at the time"
	switch last := w.report.lastBlock; {
	case !last.Time.IsZero():
		w.addPastStatus(fmt.Sprintf("Your mail server did not respond at the time: %s was blocked at %s.",
			control.ShortPrefix(last.Prefix), control.LocalTime(last.Time)), clause)
	case w.cause.isDoubt():
		w.Prepend("earlier", "Your mail server did not respond, which is what a blocked sender would see.")
	default:
		w.addPastStatus("Your mail server did not respond at the time.", clause)
	}
}

// addPastStatus adds what had happened to a pasted message, as a sentence and as a clause for the headline.
func (w *wording) addPastStatus(sentence, clause string) {
	w.Prepend("earlier", sentence)
	w.Introduce("Current status: ")
	w.AddDoubt(clause)
	if w.cause == nothingFound {
		w.Add("advice", "Any message that bounced must be sent again.")
	}
}

// describeUnattributedReply describes a reply that names no server, and was not found in the logs.
func (w *wording) describeUnattributedReply() {
	r := &w.report
	origin := "The text does not show which server " + rejectionVerb(r.Kind, r.Reply) + " this message, " +
		"and the reply was not found in this host's logs."
	details := "Reason: " + describeRejection(r.Kind, r.Reply) + "."
	if len(r.unsearched) > 0 {
		details += " To search the other logs for it, repeat the lookup on " + control.SummarizeNames(r.unsearched) + "."
	}

	if w.cause <= senderBlocked {
		w.Add("rejection", origin+" "+details)
		return
	}
	w.Prepend("rejection", details)
	w.Supersede(origin, "sender", "")
}

// describeOtherSite describes a message that a server of another site has handled.
func (w *wording) describeOtherSite() {
	r := &w.report
	server := cmp.Or(w.About, "another server")
	switch {
	case r.acceptedBy.Known():
		w.begin(acceptedText(r.acceptedBy), "That is not one of your servers, so contact its operator.")
		w.AddDoubt("that is not one of your servers")
		return
	case r.NoResponse:
		start := "There was no response from " + server
		w.Result = start + ". That is not one of your servers."
		w.Shorten(start + ", which is not one of your servers.")
	default:
		start := "This message was rejected by " + server + ", not by your mail server"
		w.Result = start + "."
		if r.Reply != "" {
			w.Result = start + ": " + quoted(r.Reply)
			w.Shorten(start + ".") // the answer has the reply in a field
		}
	}

	if w.Refusal.AboutOwnServer {
		w.AddDoubt("the reply is about your own sending server")
		w.Add("advice", "The reply is about your own sending server"+control.Parenthesize(r.ownAddr)+
			". Check its listings and DNS records with `mxshieldctl reputation`.")
	}
}

// describeUnknownSite is like describeOtherSite, for a server that may belong to this site.
func (w *wording) describeUnknownSite() {
	sentence := "This message was rejected by " + w.About + "."
	if w.report.acceptedBy.Known() {
		sentence = acceptedText(w.report.acceptedBy)
	} else if w.report.NoResponse {
		sentence = "There was no response from " + w.About + "."
	}
	w.begin(sentence, w.report.caveat)
	w.AddDoubt("it is unclear whether that is one of your servers")
}

func acceptedText(server pasted.Host) string {
	return "According to the text, " + server.String() + " accepted this message."
}

// ownRejectionText returns a sentence that explains why one of this site's servers did not accept a message.
func ownRejectionText(r pasted.Rejection) string {
	return fmt.Sprintf("Your mail server %s this message: %s.", rejectionVerb(r.Kind, r.Reply), reasonText(r))
}

// reasonText is like describeRejection, for a pasted rejection.
func reasonText(r pasted.Rejection) string {
	if r.DNSBLFailed {
		return dnsblErrorText
	}
	return describeRejection(r.Kind, r.Reply)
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

// rejectionVerb returns "deferred" for a temporary failure, and otherwise "rejected".
func rejectionVerb(kind maillog.Kind, reply string) string {
	if kind == maillog.Greylisted || strings.HasPrefix(reply, "4") {
		return "deferred"
	}
	return "rejected"
}
