package diagnose

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file diagnoses pasted text, which ParseQuestion has turned into a Question. It first decides whose server
// rejected the mail:
//
//   - If it is a server of this site, the answer explains the rejection and checks whether the sender is blocked.
//   - If it is another site's server, the answer states that, since mxshield is not the cause.
//   - If the text has no rejection, or does not show whose it is, the most likely sender in the text is looked up as if
//     it had been entered by itself.

// diagnoseText diagnoses a helpdesk query that consists of a pasted bounce, SMTP reply, message header or log line.
func (c *inquiry) diagnoseText(q *Question) {
	if len(q.Rejections) == 0 {
		c.diagnoseWithoutRejection(q)
		return
	}

	c.classifyMailboxes(q)
	rejection, byOwnServer := c.pickRejection(q)
	isUnattributed := !rejection.By.Known() && len(q.To) == 0
	if !byOwnServer && isUnattributed && !c.isOwnMailRejected(rejection) {
		c.diagnoseUnattributedRejection(q, rejection)
		return
	}

	c.answer.Refusal = &control.Rejection{
		By:     rejection.By.String(),
		Ours:   byOwnServer,
		Whom:   rejection.Client.String(),
		Reply:  rejection.Reply,
		Silent: rejection.NoResponse,
	}
	if !byOwnServer {
		c.diagnoseExternalRejection(q, rejection)
		return
	}
	c.checkRejectedSender(q, rejection)
	c.concludeRejection(rejection)
}

// classifyMailboxes assigns the email addresses whose role the text does not state to the senders or the recipients. It
// assumes that either the sender or the recipient belongs to this site.
func (c *inquiry) classifyMailboxes(q *Question) {
	isOutgoing := slices.ContainsFunc(q.To, func(mailbox string) bool { return !c.isOwnMailbox(mailbox) })
	for _, mailbox := range q.Unclassified {
		switch isOwn := c.isOwnMailbox(mailbox); {
		case isOwn == isOutgoing: // our user in outgoing mail, or an external one in incoming mail
			q.From = append(q.From, mailbox)
		case isOwn:
			q.To = append(q.To, mailbox)
		}
	}
	q.Unclassified = nil
}

// diagnoseUnattributedRejection handles an SMTP reply that identifies neither the rejecting server nor a recipient. The
// text may still identify the client.
func (c *inquiry) diagnoseUnattributedRejection(q *Question, r Rejection) {
	c.answer.Refusal = &control.Rejection{Reply: r.Reply, Silent: r.NoResponse}

	if len(q.Addrs) == 0 && len(q.From) == 0 && len(q.Names) == 0 {
		c.conclude(control.ResultUnclear,
			"This text does not identify the sender or the server that rejected the message. "+
				"Try the sender's email address or the complete bounce message.")
		return
	}
	c.addNote("The text does not identify the server that rejected the message.")
	c.diagnoseWithoutRejection(q)
}

// pickRejection returns the first rejection by one of this site's servers, or else the first rejection in the text.
func (c *inquiry) pickRejection(q *Question) (r Rejection, byOwnServer bool) {
	for _, r := range q.Rejections {
		if c.rejectedByOwnServer(q, r) {
			return r, true
		}
	}
	return q.Rejections[0], false
}

// rejectedByOwnServer reports whether one of this site's servers issued the rejection.
func (c *inquiry) rejectedByOwnServer(q *Question, r Rejection) bool {
	if c.isOwnMailRejected(r) {
		return false
	}
	if r.By.Known() && c.isOwnHost(r.By) {
		return true
	}

	hasOwnRecipient := slices.ContainsFunc(q.To, c.isOwnMailbox)
	switch {
	// The rejection comes from a log line, whose host name may be missing or may not resolve. Decide by whether the
	// recipients belong to this site.
	case r.Kind != maillog.None:
		return hasOwnRecipient || len(q.To) == 0 || !r.By.Known()
	case r.By.Known():
		return false
	}

	// For a timeout, the addresses in the text identify the server that did not respond.
	timedOutHere := r.NoResponse && len(q.To) == 0 && slices.ContainsFunc(q.Addrs, c.Site.hasAddr)
	return hasOwnRecipient || timedOutHere
}

// isOwnMailRejected reports whether the rejection concerns outgoing mail, that is, whether one of this site's servers
// was the rejected client. An IP address in an SMTP reply is either the client's or that of the rejecting server.
func (c *inquiry) isOwnMailRejected(r Rejection) bool {
	if c.Site.hasAddr(r.Client.Addr) {
		return true
	}
	byUs := c.Site.hasAddr(r.By.Addr) || c.Site.hasName(r.By.Name)
	return !byUs && !r.NoResponse && slices.ContainsFunc(r.ReplyAddrs, c.Site.hasAddr)
}

// diagnoseExternalRejection writes the diagnosis for mail that another site's server rejected.
func (c *inquiry) diagnoseExternalRejection(q *Question, r Rejection) {
	server := r.By.String()
	if server == "" && len(q.To) > 0 {
		if domain, ok := DomainOf(q.To[0]); ok {
			server = "the mail server for " + domain
			c.answer.Refusal.By = domain
		}
	}

	c.answer.About = server
	caveat := c.ownershipCaveat(r.By, q.To)
	switch {
	case caveat == "" || c.isOwnMailRejected(r):
		c.conclude(control.ResultElsewhere, externalRejectionText(server, r))
	case r.NoResponse:
		c.conclude(control.ResultUnclear, "There was no response from "+server+". "+caveat)
	default:
		c.conclude(control.ResultUnclear, "This message was rejected by "+server+". "+caveat)
	}
}

// checkRejectedSender identifies the sender of mail that this site rejected, and checks whether it is blocked.
func (c *inquiry) checkRejectedSender(q *Question, r Rejection) {
	var hosts []Sender
	addHost := func(a netip.Addr, name string) {
		if a.IsValid() && !c.Site.hasAddr(a) {
			hosts = append(hosts, senderInText(a, name))
		}
	}
	addHost(r.Client.Addr, r.Client.Name)

	// A bounce is usually generated by the server that tried to deliver the message.
	isReportedBySender := q.ReportingMTA != "" && !c.Site.hasName(q.ReportingMTA)
	if isReportedBySender {
		c.answer.About = q.ReportingMTA
		for _, a := range c.lookupAddrs(c.dnsCtx, q.ReportingMTA) {
			addHost(a, q.ReportingMTA)
		}
	}
	if r.Client.Addr.IsValid() {
		c.answer.About = r.Client.Addr.String()
	}

	// Find further hosts by the best clue: the sender's email address, the client, the reporting MTA, or else any
	// address or name in the text.
	firstExternal := slices.IndexFunc(q.From, func(m string) bool { return !c.isOwnMailbox(m) })
	switch {
	case firstExternal >= 0:
		domain, _ := DomainOf(q.From[firstExternal])
		c.answer.About = q.From[firstExternal]
		c.checkSendersOf(domain, q.From[firstExternal])
	case r.Client.Addr.IsValid():
		c.searchLogs(logsearch.Query{Clients: []netip.Prefix{hostPrefix(r.Client.Addr)}})
	case isReportedBySender:
		c.checkSendersOf(q.ReportingMTA, "")
	default:
		hosts = c.externalSenders(q.Addrs)
		if len(hosts) > 0 {
			break
		}
		if name, _, _ := c.pickSender(q); name != "" {
			c.answer.About = name
			c.checkSendersOf(name, "")
		}
	}
	c.checkSenders(hosts, nil)
}

// senderInText returns the Sender for a host that the pasted text mentions.
func senderInText(a netip.Addr, name string) Sender {
	return Sender{Prefix: hostPrefix(a), Name: name, FoundBy: []string{"text"}}
}

// externalSenders returns a Sender for each address that does not belong to this site.
func (c *inquiry) externalSenders(addrs []netip.Addr) (list []Sender) {
	for _, a := range addrs {
		if !c.Site.hasAddr(a) {
			list = append(list, senderInText(a, ""))
		}
	}
	return list
}

// maxCandidateDomains limits how many domains in a text have their senders looked up in the DNS.
const maxCandidateDomains = 4

// pickSender selects the sender that a pasted text is about: the first blocked one, else the first email address, else
// the first name that exists in the DNS. name is the sender's domain or host name, and mailbox is its email address if
// the text has one. ownName is the first name or email address in the text that belongs to this site, and is therefore
// no candidate. Each result may be empty.
func (c *inquiry) pickSender(q *Question) (name, mailbox, ownName string) {
	lookups := 0
	for _, word := range slices.Concat(q.From, q.Unclassified, q.To, q.Names) {
		domain, ok := DomainOf(word)
		switch {
		case !ok:
			continue
		case c.Site.hasName(domain), c.acceptsMailFor(domain):
			ownName = cmp.Or(ownName, word)
			continue
		case lookups >= maxCandidateDomains:
			return name, mailbox, ownName
		}

		lookups++
		ctx, stop := context.WithTimeout(c.dnsCtx, candidateDomainTimeout)
		found := FindSenders(ctx, c.Resolver, domain)
		stop()
		address := ""
		if strings.Contains(word, "@") {
			address = word
		}
		if c.anyBlocked(found.All) {
			return domain, address, ownName
		}
		mayExist := len(found.All)+len(found.LookupErrors) > 0
		if name == "" && (address != "" || mayExist) {
			name = domain
			mailbox = address
		}
	}
	return name, mailbox, ownName
}

// anyBlocked reports whether one of the senders is blocked, or is a network that contains a block.
func (c *inquiry) anyBlocked(senders []Sender) bool {
	return slices.ContainsFunc(senders, func(s Sender) bool {
		blocksInside := 0
		if !s.Prefix.IsSingleIP() {
			_, blocksInside = c.Blocklist.Inside(s.Prefix, 1)
		}
		return blocksInside > 0 || c.Blocklist.Decide(s.Prefix).Drop
	})
}

// diagnoseWithoutRejection diagnoses pasted text in which no usable SMTP rejection was found.
func (c *inquiry) diagnoseWithoutRejection(q *Question) {
	if q.AcceptedBy.Known() {
		accepted := "According to the text, " + q.AcceptedBy.String() + " accepted this message."
		if !c.isOwnHost(q.AcceptedBy) {
			c.conclude(control.ResultElsewhere, accepted+" That is not one of your servers, so contact its operator.")
			if caveat := c.ownershipCaveat(q.AcceptedBy, nil); caveat != "" {
				c.conclude(control.ResultUnclear, accepted+" "+caveat)
			}
			return
		}
		c.addNote("%s", accepted)
	}

	// In the headers of a delivered message, the sender is the host from which this site received it.
	for _, hop := range q.Hops {
		if c.isOwnHost(hop.By) && hop.From.Addr.IsValid() && !c.isOwnHost(hop.From) {
			c.addNote("According to the headers, %s accepted this message from %s.", hop.By, hop.From.Addr)
			c.diagnosePrefix(hostPrefix(hop.From.Addr))
			return
		}
	}

	c.diagnoseMentionedSender(q)
}

// diagnoseMentionedSender diagnoses the most likely sender among the names and addresses in a text. An email address
// comes first. A name comes before the IP addresses, unless one of them is blocked.
func (c *inquiry) diagnoseMentionedSender(q *Question) {
	name, mailbox, own := c.pickSender(q)
	senders := c.externalSenders(q.Addrs)

	switch {
	case mailbox != "", name != "" && !c.anyBlocked(senders):
		c.diagnoseName(name, mailbox, loginFindings{})
	case len(senders) == 1:
		c.diagnosePrefix(senders[0].Prefix)
	case len(senders) > 1:
		c.checkSenders(senders, nil)
		c.concludeFromFindings()
	case len(q.Addrs) > 0: // all of them belong to this site
		c.diagnosePrefix(hostPrefix(q.Addrs[0]))
	case own != "" && c.answer.Refusal != nil && c.answer.Refusal.Silent:
		c.conclude(control.ResultUnclear, "A sender got no response from "+own+", which belongs to your site. "+
			"Look up the IP address that the sender connected from.")
	case own != "":
		c.answer.About = own
		c.conclude(control.ResultOwn, own+" belongs to your site. Look up the sender of the missing mail instead.")
	default:
		c.conclude(control.ResultUnclear, "No sender or rejection was found in this text. "+
			"Try the sender's email address or the complete bounce message.")
	}
}
