package diagnose

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file puts the findings of log_rule.go into words.

const askForDetails = " Ask when the missing message was sent, or for its bounce."

// concludeFromLogs completes the summary about a sender that is not blocked, which has no final period yet. hasReason is
// set if that summary says why the sender is not blocked.
func (inq *inquiry) concludeFromLogs(hasReason bool) {
	found, m := weigh(&inq.logs)
	if m == nil && inq.senderCount() == 0 { // the DNS may have failed, so a blocked sender cannot be ruled out
		inq.conclude(control.ResultUnclear, inq.noSenderText())
		return
	}

	inq.decidingMatch = m
	inq.answer.Result = found.result(m)
	if m != nil && m.IsAccepted() {
		inq.answer.Passed = toAPILogMatch(m)
	} else if m != nil {
		inq.answer.Refused = toAPILogMatch(m)
	}

	start := ". Your "
	if inq.answer.Result == control.ResultRefused && found != foundOnlyOutside && !hasReason {
		start = ", but your "
	}

	var text string
	switch found {
	case foundAccepted, foundRejected:
		text = start + inq.eventText(m, "its most recent message")
	case foundServerRejected:
		text = start + inq.eventText(m, "mail from its server "+m.Source.String()) +
			" Such a rejection affects all mail from this server."
	case foundOnlyOutside:
		text = ". " + inq.outsideText(m)
	case doubtOutsideRejected:
		text = ". " + inq.outsideText(m) + inq.insideText(m) + askForDetails
	case doubtOthersRejected:
		text = start + inq.eventText(m, inq.otherMessage(m)) + " It may not be the missing message." + askForDetails
	default:
		text = "." + inq.noMailText()
		if m != nil {
			text += " Your " + inq.eventText(m, inq.otherMessage(m))
		}
		if inq.logs.omitsServers {
			inq.addNote("A server that is rejected on connecting names no sender, and may have been missed. " +
				"To check that, look up the IP address of the sending server.")
		}
	}
	inq.answer.Words += text
	if inq.answer.Result == control.ResultRefused && !hasFailedLater(m) && matchVerb(m) == "deferred" {
		inq.answer.Words += " The sender's server normally retries after a deferral."
	}

	// The message that the caller misses need not be the last one.
	earlier := inq.logs.own.Rejected
	if found == foundAccepted && earlier != nil && m.Time.Sub(earlier.Time) < sameIncident {
		inq.addNote("Before that, your %s", inq.eventText(earlier, "a message from "+earlier.Source.String()))
	}
	if other := inq.logs.rejectedServer(); other != nil && other != m && logsearch.Later(m, other) == other {
		inq.addNote("Later, your %s", inq.eventText(other, "mail from its server "+other.Source.String()))
	}
}

// hasFailedLater reports whether a message has failed after the client was told that it was accepted.
func hasFailedLater(m *logsearch.Match) bool {
	return m.Failure != "" && m.Failure != maillog.RejectedData
}

// eventText returns a sentence without its first word, such as "mail server rejected MESSAGE at TIME: REASON."
func (inq *inquiry) eventText(m *logsearch.Match, message string) string {
	server := "mail server"
	if m.Node != "" || inq.hasPeers() {
		server += " on " + cmp.Or(m.Node, inq.Node)
	}
	at := control.LocalTime(m.Time)

	switch {
	case m.IsQueued:
		return fmt.Sprintf("%s accepted %s at %s, and still has it in the queue: %s.",
			server, message, at, describeLogEvent(m))
	case m.IsAccepted():
		return fmt.Sprintf("%s accepted %s for delivery at %s.", server, message, at)
	case m.Failure == maillog.Deleted && m.IsPartial:
		return fmt.Sprintf("%s accepted %s at %s, and delivered it to at least one address. "+
			"An administrator deleted it from the queue before it reached the others.", server, message, at)
	case m.Failure == maillog.Deleted:
		return fmt.Sprintf("%s accepted %s at %s, and then an administrator deleted it from the queue.",
			server, message, at)
	case m.IsPartial:
		return fmt.Sprintf("%s accepted %s at %s, and then delivered it to at least one address and bounced it for "+
			"another: %s.", server, message, at, describeLogEvent(m))
	case m.Failure == maillog.Undeliverable:
		return fmt.Sprintf("%s accepted %s at %s, and then bounced it for a recipient: %s.",
			server, message, at, describeLogEvent(m))
	case m.Failure == maillog.Discarded:
		return fmt.Sprintf("%s accepted %s at %s, and then discarded it: %s. "+
			"If a content filter discarded it, the filter's log has the details.",
			server, message, at, describeLogEvent(m))
	}
	return fmt.Sprintf("%s %s %s at %s: %s.", server, matchVerb(m), message, at, describeLogEvent(m))
}

func (inq *inquiry) hasPeers() bool {
	return len(inq.answer.PeersSearched)+len(inq.answer.PeersNotSearched) > 0
}

// otherMessage describes a message that is not known to be from the queried mailbox.
func (inq *inquiry) otherMessage(m *logsearch.Match) string {
	if m.IsAtConnect {
		return "a connection from its server " + m.Source.String()
	}
	if m.OmitsSender {
		return "a message from its server " + m.Source.String()
	}
	if u := &inq.logs.unattributed; m == u.Accepted || m == u.Rejected || m == u.Unauthorized {
		return "a message from this domain"
	}
	return "a message from another address in this domain"
}

// noMailText returns a sentence that says which logs have no mail from the sender, or that they cannot show it,
// after a space. It returns "" if neither is known.
func (inq *inquiry) noMailText() string {
	if inq.logs.hasUnknownServer {
		return " The log of this mail server cannot be searched for its mail, so look for it there."
	}

	logs := inq.answer.Logs
	if logs == nil || logs.Since.IsZero() || inq.logs.unattributed.Last() != nil {
		return ""
	}

	subject := "The logs"
	if inq.hasPeers() {
		subject += " on " + control.SummarizeNames(append([]string{inq.Node}, inq.answer.PeersSearched...))
	}
	return fmt.Sprintf(" %s show no mail from it since %s.", subject, control.LocalTime(logs.Since))
}

// outsideText describes a message from a host outside the domain's SPF record.
func (inq *inquiry) outsideText(m *logsearch.Match) string {
	text := "Your " + inq.eventText(m, "a message that used this domain") +
		" It came from " + m.Source.String() + ", which is not in the domain's SPF record, so it may be forged."

	// A user's mail client does not belong in the record.
	_, reason := recognizeMatch(m)
	namesSPF := strings.Contains(reason+loggedReply(m), "SPF")
	isOwn := inq.answer.Result == control.ResultOwn || inq.answer.Account
	mayBeUser := m.Kind == maillog.RelayDenied || isOwn && !namesSPF
	switch {
	case m.IsAccepted():
		return text + " Look for it in the Junk folder."
	case mayBeUser || m.Failure != "":
		return text
	}
	return text + " If the host belongs to the sender, the sender must add it to that record."
}

// insideText returns a sentence about the sender's last message apart from m, after a space.
func (inq *inquiry) insideText(m *logsearch.Match) string {
	other := inq.logs.own.Accepted
	if rejected := inq.logs.own.Rejected; rejected != m {
		other = logsearch.Later(rejected, other)
	}
	return " Your " + inq.eventText(other, "an earlier message from "+other.Source.String())
}

// noteUnauthorized adds a note about a host outside the SPF record, if it was rejected or has sent the last message.
func (inq *inquiry) noteUnauthorized() {
	m := cmp.Or(inq.logs.own.Unauthorized, inq.logs.unattributed.Unauthorized)
	if m == nil || m == inq.decidingMatch {
		return
	}
	if !m.IsAccepted() || inq.decidingMatch != nil && m.Time.After(inq.decidingMatch.Time) {
		inq.addNote("%s", inq.outsideText(m))
	}
}
