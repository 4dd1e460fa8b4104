package api

import (
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file explains a bounce that a visitor pasted into the page for blocked senders.

// ReadMessage determines from a bounce message which server rejected the mail. It queries neither DNS nor the logs, so
// it reveals nothing about the addresses that a visitor submits.
func (h *PublicHandler) ReadMessage(text string) (m control.MessageAnswer, err error) {
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return m, err
	}
	m.Verdict = control.VerdictUnclear
	q := diagnose.ParseQuestion(text)
	domains, addrs := h.opts.MXs.DomainsAndAddrs()
	hosts := h.opts.MXs.Hosts()
	takesMail := func(name string) bool {
		return slices.ContainsFunc(domains, func(own string) bool { return diagnose.InDomain(name, own) })
	}
	if token := h.opts.Page.FindToken(text); token != "" {
		m.Verdict = control.VerdictLink
		m.Link = token
		if len(q.From) > 0 {
			if domain, ok := diagnose.DomainOf(q.From[0]); ok && !takesMail(domain) {
				m.Domain = domain
			}
		}
		return m, nil
	}
	forUs := func(mailbox string) bool {
		domain, ok := diagnose.DomainOf(mailbox)
		return ok && takesMail(domain)
	}
	toUs := slices.ContainsFunc(q.To, forUs)
	if len(q.To) == 0 { // the text does not distinguish senders from recipients
		toUs = slices.ContainsFunc(q.Unclassified, forUs) || slices.ContainsFunc(q.Names, takesMail)
	}
	for _, r := range q.Rejections {
		if r.By.Name != "" && !strings.Contains(r.By.Name, ".") || r.Reply == "" && !r.NoResponse {
			continue // skip rejections that were pasted from a log, because the log could be any server's
		}
		ours := slices.Contains(addrs, r.By.Addr) || r.By.Name != "" && (takesMail(r.By.Name) || slices.Contains(hosts, r.By.Name)) || !r.By.Known() && toUs
		switch {
		case ours && r.NoResponse:
			m.Verdict = control.VerdictSilent
		case ours && diagnose.IsUnknownRecipient(r.Kind, r.Reply):
			m.Verdict = control.VerdictNobody
		case ours:
			m.Verdict, m.Reply = control.VerdictReply, possibleKey.ReplaceAllString(r.Reply, "…")
			m.DNSBL = dnsblOutcome(r.Reply)
		case r.By.Known() && m.Verdict == control.VerdictUnclear:
			m.Verdict, m.By = control.VerdictElsewhere, r.By.String()
			continue // the text may describe several delivery attempts
		default:
			continue
		}
		m.By = ""
		return m, nil
	}
	return m, nil
}

var (
	dnsblWords = regexp.MustCompile(`(?i)blocked using|(?:black|block) ?list|blackhole|\blisted (?:at|by|in|on) |\b(?:dnsbl|rbl)\b|spamhaus|abusix|spamcop`)
	// otherListWords matches replies about other lists, such as URI blocklists, which do concern only one message.
	otherListWords = regexp.MustCompile(`(?i)\b(?:not listed|url|uri|uribl|surbl|attachment)s?\b`)
	emailAddress   = regexp.MustCompile(`\S+@\S+`)
	// possibleKey matches a word that is as long as an access key, or that was cut off with the reply. Package
	// diagnose masks a key only in front of its zone, from which a line break may have separated it.
	possibleKey = regexp.MustCompile(`[[:alnum:]]{24,}|[\w.-]+…$`)
)

// dnsblOutcome returns how a DNSBL caused an SMTP reply, or "" if the reply has another cause.
func dnsblOutcome(reply string) control.DNSBLOutcome {
	reply = emailAddress.ReplaceAllString(reply, "")
	at := dnsblWords.FindStringIndex(reply)
	switch {
	case at == nil || otherListWords.MatchString(reply):
		return ""
	case maillog.IsDNSBLError([]byte(reply[at[0]:])): // many replies begin with "Error: "
		return control.DNSBLFailed
	}
	return control.DNSBLListed
}
