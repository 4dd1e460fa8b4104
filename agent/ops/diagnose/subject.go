package diagnose

import (
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
)

// This file selects the subject of the answer to a pasted text. A blocked identity comes first. Otherwise the subject
// is the best clue to the sender.

// planAnySubject is like planSender. If the text has no sender, the subject is what it names of this site.
func (l *lookup) planAnySubject(q *pasted.Question, client pasted.Host) {
	if l.planSender(q, client) {
		return
	}

	own := l.firstOwnName(q)
	ownAddr := slices.IndexFunc(q.Addrs, l.Site.hasAddr)
	user := slices.IndexFunc(l.text.mailboxes, l.isUser)
	switch {
	case own != "" && ownAddr < 0 && l.report.NoResponse:
		l.topic = aboutTimeout
		l.name = own
	case user >= 0 && l.Logins != nil:
		id := l.text.mailboxes[user]
		l.isOwn = true
		l.planName(id.Name, id.Mailbox, FindSenders(l.dnsCtx, l.Resolver, id.Name))
	case ownAddr >= 0:
		l.planPrefix(pasted.HostPrefix(q.Addrs[ownAddr]), ByName)
	case own != "":
		l.topic = aboutOwnName
		l.About = own
	default:
		l.topic = aboutNobody
	}
}

// firstOwnName returns the first email address or name in the text that belongs to this site, or "".
func (inq *inquiry) firstOwnName(q *pasted.Question) string {
	for _, word := range slices.Concat(q.From, q.Unclassified, q.To, q.Names) {
		if name, _ := pasted.DomainOf(word); inq.text.ownNames[name] {
			return word
		}
	}
	return ""
}

// isUser reports whether an identity is an email address of this site.
func (inq *inquiry) isUser(id pasted.Identity) bool { return inq.text.ownNames[id.Name] }

// planSender makes a sender the subject, and reports whether the text has one. client is the host that has connected to
// this site, if the text shows it.
func (l *lookup) planSender(q *pasted.Question, client pasted.Host) bool {
	if b := l.text.certainBlock(); b != nil {
		l.planBlockedSender(b)
		return true
	}

	var addresses []Sender
	for _, id := range l.text.identities {
		if id.Name == "" && id.Role == pasted.RoleSender {
			addresses = append(addresses, id.dns.All...)
		}
	}
	if i := slices.IndexFunc(addresses, l.needsExplanation); i >= 0 {
		l.planPrefix(addresses[i].Prefix, foundByText)
		return true
	}

	sender := l.likelySender(q, client)
	if sender == nil {
		l.named = addresses
		return len(addresses) > 0
	}
	l.planIdentity(sender.Identity)
	if sender.Name != "" {
		l.named = l.sendingHosts(q, client)
	}
	return true
}

// planBlockedSender makes a blocked identity the subject. A blocked address is attributed to an email address only if
// the DNS links the two, because the author of a text need not be the sender.
func (l *lookup) planBlockedSender(first *foundBlock) {
	subject := first.of
	subject.Prefix = first.Prefix
	i := slices.IndexFunc(l.text.blocks, func(b foundBlock) bool {
		return b.isCertain && b.Prefix == first.Prefix && b.of.Mailbox != ""
	})
	if i >= 0 {
		subject = l.text.blocks[i].of
	}
	l.planIdentity(subject)

	if first.of.Prefix == first.Prefix {
		l.named = []Sender{{Prefix: first.Prefix, FoundBy: foundByText}}
	} else if l.name == "" {
		l.addNote("%s lies in a network or range that the text names.", l.About)
	}
}

// planIdentity plans the lookup of an identity in the text. It leaves out the servers whose block may be unrelated,
// because they would decide the result.
func (l *lookup) planIdentity(id pasted.Identity) {
	if id.Name == "" {
		l.planPrefix(id.Prefix, foundByText)
		return
	}

	found := l.identityNamed(id.Name).dns
	found.All = slices.DeleteFunc(slices.Clone(found.All), func(s Sender) bool {
		return l.hasDoubtfulBlock(id.Name, s.Prefix)
	})
	l.planName(id.Name, id.Mailbox, found)
}

// needsExplanation reports whether an address that is not blocked was recently unblocked, or is being delayed.
func (inq *inquiry) needsExplanation(address Sender) bool {
	s := inq.newServer(address)
	return s.delay != "" || !s.unblockTime(inq.now).IsZero()
}

// likelySender returns the best clue to the sender, or nil if the text has none or only several addresses.
func (inq *inquiry) likelySender(q *pasted.Question, client pasted.Host) *checkedIdentity {
	var clients, mailboxes, reporters, addresses, names []*checkedIdentity
	for _, id := range slices.Concat(inq.identitiesOf(q.From), inq.text.identities) {
		switch {
		case id.Role != pasted.RoleSender:
		case id.Mailbox != "":
			mailboxes = append(mailboxes, id)
		case id.Name == "" && id.Prefix == pasted.HostPrefix(client.Addr):
			clients = append(clients, id)
		case id.Name == "":
			addresses = append(addresses, id)
		case id.Name == q.ReportingMTA:
			reporters = append(reporters, id)
		default:
			names = append(names, id)
		}
	}
	if len(addresses) > 1 {
		addresses, names = nil, nil
	}

	// Headers and the reject message of mxshield are about the client. Other rejections are about one message.
	isAboutMessage := func(r pasted.Rejection) bool { return !r.IsRejectMessage() }
	candidates := slices.Concat(clients, mailboxes, reporters, addresses, names)
	if slices.ContainsFunc(q.Rejections, isAboutMessage) {
		candidates = slices.Concat(mailboxes, candidates)
	}
	if len(candidates) == 0 {
		return nil
	}
	return candidates[0]
}

// hasDoubtfulBlock reports whether a server of a name is blocked, but may not send its mail. The name is empty for an
// address in the text.
func (inq *inquiry) hasDoubtfulBlock(name string, p netip.Prefix) bool {
	return slices.ContainsFunc(inq.text.blocks, func(b foundBlock) bool {
		return b.of.Name == name && b.Prefix == p && !b.isCertain
	})
}

// sendingHosts returns the hosts that have tried to deliver a rejected message: the client and the reporting MTA.
func (inq *inquiry) sendingHosts(q *pasted.Question, client pasted.Host) (list []Sender) {
	if len(q.Rejections) == 0 {
		return nil
	}

	for _, id := range inq.text.identities {
		isClient := id.Name == "" && id.Prefix == pasted.HostPrefix(client.Addr)
		isReporter := id.Name != "" && id.Name == q.ReportingMTA
		if id.Role != pasted.RoleSender || !isClient && !isReporter {
			continue
		}
		for _, s := range id.dns.All {
			if isClient || s.FoundBy == ByName && !inq.hasDoubtfulBlock(id.Name, s.Prefix) {
				list = append(list, Sender{Prefix: s.Prefix, Name: s.Name, FoundBy: foundByText})
			}
		}
	}
	return list
}
