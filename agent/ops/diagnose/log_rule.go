package diagnose

import (
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file has the rule by which the logs decide an answer. An answer is confident only with a message of the queried
// mailbox, domain or IP address, or with a rejection that affects all mail of a server that the sender's DNS names.
// "No mail" needs the logs of every node.

// logEvidence is what the logs of all nodes show about a sender.
type logEvidence struct {
	own          logsearch.Latest // mail of the queried mailbox, domain or IP address
	others       logsearch.Latest // mail of other addresses in the mailbox's domain
	isComplete   bool             // every log of every node was searched
	omitsServers bool             // the search has not covered the rejected connections of all servers

	hasUnknownServer bool // this node's mail may be in lines that the search cannot read

	dns Senders // the hosts that the DNS lists for the sender's domain
}

// A finding is what the logs decide about the caller's mail.
type finding int

const (
	foundNothing         finding = iota
	foundAccepted                // the sender's last message was accepted; it may still be queued
	foundRejected                // it was rejected, bounced, discarded or deleted
	foundServerRejected          // a server of the sender is rejected, whatever it sends
	foundOnlyOutside             // the sender's last message came from outside its SPF record, and may be forged
	foundOthersAccepted          // the sender has no mail, but another address in its domain has
	doubtOutsideRejected         // two hosts have sent mail, one from outside the SPF record, and one was rejected
	doubtOthersRejected          // the rejected message is from another address
	doubtIncomplete              // the sender's mail may be in a log that was not searched
)

// isDoubt reports whether a finding about the message m leaves the fate of the caller's mail open. If a message has
// failed for only some recipients, the other copy may be the caller's, or only that of an archive.
func (f finding) isDoubt(m *logsearch.Match) bool {
	return f >= doubtOutsideRejected || m != nil && m.HasMixedFate()
}

// isRejection reports whether a finding about the message m decides that the caller's mail was not delivered.
func (f finding) isRejection(m *logsearch.Match) bool {
	return m != nil && !m.IsAccepted() && !f.isDoubt(m)
}

// sameIncident is the time within which a forger's later message does not hide a rejection of the real server. It is
// chosen, not measured.
const sameIncident = 24 * time.Hour

// weigh returns what the evidence decides, and the message that the finding is about, if any. The first of these cases
// applies:
//
//  1. A server of the sender is rejected for all mail. The sender's last message from inside its SPF record, if there
//     is one, came earlier and from that server. If there is none, no message from outside came sameIncident later,
//     and the rejection is not that of a connection from a provider's pool.
//  2. The sender has no mail; see weighOthers.
//  3. The last message came from outside a strict SPF record, and not within sameIncident of a rejection from inside.
//     It decides if there is no other message, or if both were accepted.
//  4. The last message from inside was accepted.
//  5. It was rejected. That is in doubt if it came from outside a lax record, and another host's mail was accepted.
func weigh(e *logEvidence) (finding, *logsearch.Match) {
	inside := logsearch.Later(e.own.Rejected, e.own.Accepted)
	last := logsearch.Later(inside, e.own.Unauthorized)

	if m := e.rejectedServer(); m != nil && logsearch.Later(inside, m) == m {
		isOld := last != nil && last.Time.Sub(m.Time) >= sameIncident
		isShared := m.IsAtConnect && e.dns.isInPool(m.Source) // the connection was probably for another customer
		if inside == nil && !isOld && !isShared || inside != nil && inside.Source == m.Source {
			return foundServerRejected, m
		}
	}

	if last == nil {
		return weighOthers(e)
	}

	// A host outside a strict SPF record may be a forger, or a server that the sender has forgotten to add.
	isInsideRejected := inside != nil && !inside.IsAccepted()
	isOutside := last != inside && !(isInsideRejected && last.Time.Sub(inside.Time) < sameIncident)
	switch {
	case isOutside && inside == nil, isOutside && last.IsAccepted() && !isInsideRejected:
		return foundOnlyOutside, last
	case isOutside:
		return doubtOutsideRejected, last
	case !isInsideRejected:
		return foundAccepted, inside
	}

	// The same holds for a host outside a lax record.
	hasOtherHost := e.own.Accepted != nil && e.own.Accepted.Source != inside.Source
	if e.dns.hasSPF() && inside.IsFromPublicServer() && !e.dns.isListed(inside.Source) && hasOtherHost {
		return doubtOutsideRejected, inside
	}
	return foundRejected, inside
}

// weighOthers is like weigh, if the logs have no mail from the sender itself. A newsletter or a shop often sends from
// another address than its recipients see, so a rejection of any address may be the caller's.
func weighOthers(e *logEvidence) (finding, *logsearch.Match) {
	last := e.others.Last()
	switch {
	case last != nil && !last.IsAccepted():
		return doubtOthersRejected, last
	case !e.isComplete:
		return doubtIncomplete, last
	case last != nil:
		return foundOthersAccepted, last
	}
	return foundNothing, nil
}

// rejectedServer returns the last message of another address, if its rejection affects all mail of a server that the
// sender's DNS names. Otherwise it returns nil.
func (e *logEvidence) rejectedServer() *logsearch.Match {
	m := logsearch.Later(e.others.Rejected, e.others.Accepted)
	if m == nil || m.IsAccepted() || !affectsAllMail(m) || !e.dns.isListed(m.Source) {
		return nil
	}
	return m
}

// affectsAllMail reports whether a rejection is about the sending server, and not about one of its messages.
func affectsAllMail(m *logsearch.Match) bool {
	kind, _ := recognizeMatch(m)
	isDeniedAccess := m.IsAtConnect && !m.IsTemporary
	return m.Failure == "" && (isDeniedAccess || m.DNSBLFailed || kind == maillog.DNSBLReject || kind == maillog.NoRDNS)
}

// isAboutOneAttempt reports whether a rejection does not concern the sender's other mail.
func isAboutOneAttempt(m *logsearch.Match) bool {
	kinds := []maillog.Kind{
		maillog.UnknownRecipient, maillog.RelayDenied, maillog.Trap, maillog.Greylisted, maillog.RateLimit,
	}
	return slices.Contains(kinds, m.Kind)
}

// shown returns the mail that an answer shows. Without mail from the mailbox itself, that is the mail of its domain.
func (e *logEvidence) shown() logsearch.Latest {
	if e.own.Last() != nil {
		return e.own
	}
	return e.others
}
