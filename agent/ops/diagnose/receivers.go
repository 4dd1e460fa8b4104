package diagnose

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
)

// This file finds the receiving side of the message in a pasted text.

// A delivery describes where the message in a text was sent.
type delivery struct {
	senders   []string      // the email addresses that the text states as its senders
	receivers []pasted.Host // the servers that rejected or accepted it, or did not respond
	isToSite  bool          // one of them belongs to this site
}

// leaveOutReceivers removes the receiving side of a message from the identities, because an unblock of that side
// does not help the message. Where the text does not prove who the receiver is, the identity stays, with a weaker role.
func (inq *inquiry) leaveOutReceivers(q *pasted.Question, d delivery, all []pasted.Identity) []pasted.Identity {
	var otherDomains []string // of the recipients at other sites
	for _, mailbox := range q.To {
		if domain, ok := pasted.DomainOf(mailbox); ok && !inq.isOwnMailbox(mailbox) {
			otherDomains = append(otherDomains, domain)
		}
	}
	isSentBySite := inq.Site.hasName(q.ReportingMTA) || slices.ContainsFunc(q.Rejections, inq.isOwnMailRejected)
	hasOwnSender := slices.ContainsFunc(q.From, inq.isOwnMailbox)
	hasOwnRecipient := slices.ContainsFunc(q.To, inq.isOwnMailbox)
	isToOtherSite := len(otherDomains) > 0 || isSentBySite || hasOwnSender && !hasOwnRecipient

	// Another site's server that handles mail for this site may be the sender's relay.
	isReceiverName := map[string]bool{}
	hasOtherReceiver := false
	for _, host := range d.receivers {
		isOwn := inq.isOwnHost(host)
		isCertain := isOwn || isToOtherSite
		hasOtherReceiver = hasOtherReceiver || !isOwn
		isReceiverName[host.Name] = isCertain
		for _, addr := range inq.addrsOf(host) {
			inq.text.receivers[addr] = isCertain
		}
	}
	if d.isToSite && !hasOtherReceiver {
		return all // any address at another site is on the sending side
	}

	areRecipientsCertain := hasOtherReceiver || isSentBySite || hasOwnSender

	var kept []pasted.Identity
	for _, id := range all {
		isFrom := slices.ContainsFunc(d.senders, func(m string) bool { return strings.EqualFold(m, id.Mailbox) })
		isRecipient := slices.ContainsFunc(otherDomains, func(to string) bool { return resolve.InDomain(id.Name, to) })
		switch {
		case id.Name == "" || isFrom:
		case isReceiverName[id.Name], isRecipient && areRecipientsCertain && !d.isToSite:
			continue
		case isRecipient, hasOtherReceiver && !d.isToSite:
			id.Role = max(id.Role, pasted.RolePossible)
		}
		kept = append(kept, id)
	}
	return kept
}

// addrsOf returns the address that the text gives for a host, or else its addresses in the DNS.
func (inq *inquiry) addrsOf(host pasted.Host) []netip.Addr {
	switch {
	case host.Addr.IsValid():
		return []netip.Addr{host.Addr}
	case inq.Site.hasName(host.Name):
		return nil
	}
	return inq.lookupAddrs(host.Name)
}

// leaveOutOwnRecipients removes recipients from the users that are looked up, because logins do not affect a delivery.
func (inq *inquiry) leaveOutOwnRecipients(recipients []string) {
	inq.text.mailboxes = slices.DeleteFunc(inq.text.mailboxes, func(id pasted.Identity) bool {
		return inq.isUser(id) && slices.Contains(recipients, id.Mailbox)
	})
}
