package diagnose

import (
	"cmp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file diagnoses a reply that names no server, such as "554 5.7.1 <joe@example.net>: Relay access denied". The
// recipient does not identify the server, because any server on the message's path may have rejected it. The reply is
// attributed to this site only if the local logs have the same reply for the same recipient.

// needsLogForOrigin reports whether only the logs can show that a reply is from this site.
func (inq *inquiry) needsLogForOrigin(r pasted.Rejection) bool {
	return r.IsUnattributed() && !inq.isOwnMailRejected(r)
}

// diagnoseUnattributedReply answers q if it has an unattributed reply that concerns a recipient or denies relaying. It
// reports whether it has done so.
func (inq *inquiry) diagnoseUnattributedReply(q *pasted.Question) bool {
	r := q.Rejections[0] // an unattributed reply is the only rejection of its text
	if !inq.needsLogForOrigin(r) || len(q.To) == 0 && !pasted.RelayDenialPattern.MatchString(r.Reply) {
		return false
	}

	isIncoming := slices.ContainsFunc(q.To, inq.isOwnMailbox)
	if isIncoming || inq.text.certainBlock() != nil {
		inq.checkSubject(q, r.Client)
	}
	logged := inq.findLoggedReply(q.To, r.Reply)
	inq.answer.Refusal = &control.Rejection{Ours: logged != nil, Reply: r.Reply}
	if logged == nil {
		inq.concludeUnattributed(r)
		return true
	}

	// OpenSMTPD has the same reply for a relay attempt and an unknown user.
	if !isIncoming && strings.Contains(r.Reply, "Invalid recipient") {
		logged.Kind = maillog.RelayDenied
	}
	r.Kind = logged.Kind
	inq.concludeRejection(r)
	inq.answer.Refused = toAPILogMatch(logged)
	return true
}

// findLoggedReply returns the last rejection of the first recipient with the given reply in the local logs, or nil.
// The peers are not asked, because a log search sends them no email addresses.
func (inq *inquiry) findLoggedReply(recipients []string, reply string) *logsearch.Match {
	if inq.SearchLogs == nil || len(recipients) == 0 {
		return nil
	}

	hasReply := func(line string) bool {
		_, eximReason, _ := strings.Cut(line, ">: ") // Exim logs no reply code
		text := strings.TrimLeft(cmp.Or(pasted.FindReply(line), eximReason), "0123456789. ")
		text = text[:min(len(text), pasted.MaxReplyLength/2)] // either reply may be truncated
		return text != "" && strings.Contains(reply, text)
	}
	query := logsearch.Query{Recipient: strings.ToLower(recipients[0]), HasReply: hasReply}
	return inq.SearchLogs(inq.ctx, query).Rejected
}

// concludeUnattributed sets the result and the summary for a reply that was not found in the logs.
func (inq *inquiry) concludeUnattributed(r pasted.Rejection) {
	origin := "The text does not show which server " + rejectionVerb(r.Kind, r.Reply) + " this message, " +
		"and the reply was not found in this host's logs."
	reason := "Reason: " + describeRejection(r.Kind, r.Reply) + "."
	advice := ""
	if inq.Peers != nil && len(inq.Peers.PeerNames()) > 0 {
		advice = "To search the other logs for it, repeat the lookup on " +
			control.SummarizeNames(inq.Peers.PeerNames()) + "."
	}

	inq.conclude(control.ResultUnclear, "")
	if len(inq.answer.Senders) > 0 {
		inq.concludeFromFindings()
	}
	if inq.answer.Result == control.ResultBlocked {
		inq.statement.Add("rejection", joinSentences(origin, reason, advice))
		return
	}

	inq.statement.Prepend("rejection", joinSentences(reason, advice))
	inq.statement.Supersede(origin, "sender", "")
	if inq.answer.Result == control.ResultFree {
		inq.answer.Result = control.ResultUnclear
	}
}
