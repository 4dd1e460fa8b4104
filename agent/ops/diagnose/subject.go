package diagnose

import (
	"net/netip"
	"slices"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/logsearch"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
)

// This file selects the subject of the answer to a pasted text, which is the identity that the summary describes and
// for which the logs are searched. A blocked identity comes first. Otherwise the subject is the best clue to the
// sender.

// checkSubject adds the subject and its servers to the answer, and reports whether the text has one. client is the
// host that has connected to this site, if the text shows it.
func (inq *inquiry) checkSubject(q *pasted.Question, client pasted.Host) bool {
	if b := inq.text.certainBlock(); b != nil {
		inq.checkBlockedSubject(b)
		return true
	}

	addresses := inq.senderAddresses()
	if i := slices.IndexFunc(addresses, inq.needsExplanation); i >= 0 {
		inq.checkPrefix(addresses[i].Prefix)
		return true
	}

	switch subject := inq.likelySender(q, client); {
	case subject == nil && len(addresses) > 0:
		inq.checkSenders(addresses, nil)
	case subject == nil:
		return false
	case subject.Name == "":
		inq.checkPrefix(subject.Prefix)
	default:
		inq.checkName(subject)
		inq.checkSenders(inq.sendingHosts(q, client), nil)
	}
	return true
}

// checkBlockedSubject makes a blocked identity the subject. A blocked address is attributed to an email address only
// if the DNS or the logs link the two, because the author of a text need not be the sender.
func (inq *inquiry) checkBlockedSubject(first *foundBlock) {
	blocked := first.sender.Prefix
	i := slices.IndexFunc(inq.text.blocks, func(b foundBlock) bool {
		return b.isCertain && b.sender.Prefix == blocked && b.of.Mailbox != "" && !b.sender.Claimed()
	})

	switch {
	case i >= 0:
		inq.checkName(inq.text.blocks[i].of)
	case first.of.Name != "":
		inq.checkName(first.of)
	case first.of.Prefix != blocked:
		inq.checkPrefix(blocked)
		inq.addNote("%s lies in a network or range that the text names.", inq.answer.About)
	default:
		inq.checkPrefix(blocked)
	}

	// The block may be known only from an earlier search of the logs.
	if inq.senderIndex(blocked) < 0 || first.of.Prefix == blocked {
		inq.checkSenders([]Sender{{Prefix: blocked, Name: first.sender.Name, FoundBy: first.sender.Known}}, nil)
	}
}

// checkName makes a name the subject. It leaves out the servers whose block may be unrelated, because they would
// decide the result.
func (inq *inquiry) checkName(id *checkedIdentity) {
	found := id.dns
	found.All = slices.DeleteFunc(slices.Clone(found.All), func(s Sender) bool { return inq.hasDoubtfulBlock(id, s) })

	inq.answer.About = id.String()
	inq.checkSendersOf(id.Name, id.Mailbox, found)
}

// checkPrefix makes an address or a network the subject.
func (inq *inquiry) checkPrefix(p netip.Prefix) {
	inq.answer.About = control.ShortPrefix(p)
	inq.searchLogs(logsearch.Query{Clients: []netip.Prefix{p}}, inq.Peers)
	inq.checkSenders([]Sender{{Prefix: p, FoundBy: []string{foundByText}}}, nil)
}

// needsExplanation reports whether an address that is not blocked was recently unblocked, or is being delayed.
func (inq *inquiry) needsExplanation(s Sender) bool {
	decision := inq.Blocklist.Decide(s.Prefix)
	isDelayed := inq.DelayReason != nil && s.Prefix.IsSingleIP() && inq.DelayReason(s.Prefix.Addr()) != ""
	return isDelayed || !control.RecentUnblockTime(&decision, inq.now).IsZero()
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

// hasDoubtfulBlock reports whether a server of an identity is blocked, but may not send its mail.
func (inq *inquiry) hasDoubtfulBlock(id *checkedIdentity, server Sender) bool {
	return slices.ContainsFunc(inq.text.blocks, func(b foundBlock) bool {
		return b.of == id && b.sender.Prefix == server.Prefix && !b.isCertain
	})
}

// senderAddresses returns the addresses and networks that the text presents as senders.
func (inq *inquiry) senderAddresses() (list []Sender) {
	for _, id := range inq.text.identities {
		if id.Name == "" && id.Role == pasted.RoleSender {
			list = append(list, id.servers...)
		}
	}
	return list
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
		for _, s := range id.servers {
			if isClient || slices.Contains(s.FoundBy, ByName) && !inq.hasDoubtfulBlock(id, s) {
				list = append(list, Sender{Prefix: s.Prefix, Name: s.Name, FoundBy: []string{foundByText}})
			}
		}
	}
	return list
}
