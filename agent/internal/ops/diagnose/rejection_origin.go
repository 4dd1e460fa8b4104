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

// diagnoseText diagnoses a helpdesk query that consists of a pasted bounce, SMTP reply, message header or log line.
func (c *inquiry) diagnoseText(q *Question) {
	if len(q.Rejections) == 0 {
		c.diagnoseWithoutRejection(q)
		return
	}

	c.classifyMailboxes(q)
	r, ours := c.pickRejection(q)
	isUnattributed := !r.By.Known() && len(q.To) == 0
	if !ours && isUnattributed && !c.isOwnMailRejected(r) {
		c.diagnoseUnattributedRejection(q, r)
		return
	}

	c.answer.Refusal = &control.Rejection{
		By:     r.By.String(),
		Ours:   ours,
		Whom:   r.Client.String(),
		Reply:  r.Reply,
		Silent: r.NoResponse,
	}
	if !ours {
		c.diagnoseExternalRejection(q, r)
		return
	}
	c.checkRejectedSender(q, r)
	c.concludeRejection(r)
}

// classifyMailboxes assigns the email addresses whose role the text does not state to the senders or the recipients. It
// assumes that either the sender or the recipient belongs to this site.
func (c *inquiry) classifyMailboxes(q *Question) {
	toOthers := slices.ContainsFunc(q.To, func(mailbox string) bool { return !c.isOwnMailbox(mailbox) })
	for _, mailbox := range q.Unclassified {
		switch ours := c.isOwnMailbox(mailbox); {
		case ours && toOthers, !ours && !toOthers:
			q.From = append(q.From, mailbox)
		case ours:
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
func (c *inquiry) pickRejection(q *Question) (r Rejection, ours bool) {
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

	toUs := slices.ContainsFunc(q.To, c.isOwnMailbox)
	switch {
	// The rejection comes from a log line, whose host name may be missing or may not resolve. Decide by whether the
	// recipients belong to this site.
	case r.Kind != maillog.None:
		return toUs || len(q.To) == 0 || !r.By.Known()
	case r.By.Known():
		return false
	}

	// For a timeout, the addresses in the text identify the server that did not respond.
	timedOutHere := r.NoResponse && len(q.To) == 0 && slices.ContainsFunc(q.Addrs, c.Site.hasAddr)
	return toUs || timedOutHere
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
	by := r.By.String()
	if by == "" && len(q.To) > 0 {
		if d, ok := DomainOf(q.To[0]); ok {
			by = "the mail server for " + d
			c.answer.Refusal.By = d
		}
	}

	c.answer.About = by
	caveat := c.ownershipCaveat(r.By, q.To)
	switch {
	case caveat == "" || c.isOwnMailRejected(r):
		c.conclude(control.ResultElsewhere, externalRejectionText(by, r))
	case r.NoResponse:
		c.conclude(control.ResultUnclear, "There was no response from "+by+". "+caveat)
	default:
		c.conclude(control.ResultUnclear, "This message was rejected by "+by+". "+caveat)
	}
}

// checkRejectedSender identifies the sender of mail that this site rejected, and checks whether it is blocked.
func (c *inquiry) checkRejectedSender(q *Question, r Rejection) {
	var hosts []Sender
	add := func(a netip.Addr, name string) {
		if a.IsValid() && !c.Site.hasAddr(a) {
			hosts = append(hosts, senderInText(a, name))
		}
	}
	add(r.Client.Addr, r.Client.Name)

	isReportedBySender := q.ReportingMTA != "" && !c.Site.hasName(q.ReportingMTA)
	if isReportedBySender {
		c.answer.About = q.ReportingMTA
		for _, a := range c.lookupAddrs(c.dnsCtx, q.ReportingMTA) {
			add(a, q.ReportingMTA)
		}
	}
	if r.Client.Addr.IsValid() {
		c.answer.About = r.Client.Addr.String()
	}

	from := slices.IndexFunc(q.From, func(m string) bool { return !c.isOwnMailbox(m) })
	switch {
	case from >= 0:
		domain, _ := DomainOf(q.From[from])
		c.answer.About = q.From[from]
		c.checkSendersOf(domain, q.From[from])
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
// the first name that exists in the DNS. The third result is the first name or email address in the text that belongs
// to this site.
func (c *inquiry) pickSender(q *Question) (name, mailbox, own string) {
	lookups := 0
	for _, word := range slices.Concat(q.From, q.Unclassified, q.To, q.Names) {
		domain, ok := DomainOf(word)
		switch {
		case !ok:
			continue
		case c.Site.hasName(domain), c.acceptsMailFor(domain):
			own = cmp.Or(own, word)
			continue
		case lookups >= maxCandidateDomains:
			return name, mailbox, own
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
			return domain, address, own
		}
		mayExist := len(found.All)+len(found.LookupErrors) > 0
		if name == "" && (address != "" || mayExist) {
			name = domain
			mailbox = address
		}
	}
	return name, mailbox, own
}

func (c *inquiry) anyBlocked(list []Sender) bool {
	return slices.ContainsFunc(list, func(s Sender) bool {
		inside := 0
		if !s.Prefix.IsSingleIP() {
			_, inside = c.Blocklist.Inside(s.Prefix, 1)
		}
		return inside > 0 || c.Blocklist.Decide(s.Prefix).Drop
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

	for _, hop := range q.Hops {
		if c.isOwnHost(hop.By) && hop.From.Addr.IsValid() && !c.isOwnHost(hop.From) {
			c.addNote("According to the headers, %s accepted this message from %s.", hop.By, hop.From.Addr)
			c.diagnosePrefix(hostPrefix(hop.From.Addr))
			return
		}
	}

	name, mailbox, own := c.pickSender(q)
	senders := c.externalSenders(q.Addrs)
	switch {
	case mailbox != "", name != "" && (len(senders) == 0 || !c.anyBlocked(senders)):
		c.diagnoseName(name, mailbox, loginFindings{})
	case len(senders) == 1:
		c.diagnosePrefix(senders[0].Prefix)
	case len(senders) > 1:
		c.checkSenders(senders, nil)
		c.concludeFromFindings()
	case len(q.Addrs) > 0:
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
