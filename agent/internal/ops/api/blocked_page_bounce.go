package api

import (
	"net/netip"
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
func (h *PublicHandler) ReadMessage(text string) (control.MessageAnswer, error) {
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return control.MessageAnswer{}, err
	}

	bounce := diagnose.ParseQuestion(text)
	var site mailSite
	site.domains, site.addrs = h.opts.MXs.DomainsAndAddrs()
	site.hosts = h.opts.MXs.Hosts()

	if token := h.opts.Page.FindToken(text); token != "" {
		answer := control.MessageAnswer{Verdict: control.VerdictLink, Link: token}
		if len(bounce.From) > 0 {
			if domain, ok := diagnose.DomainOf(bounce.From[0]); ok && !site.hasName(domain) {
				answer.Domain = domain
			}
		}
		return answer, nil
	}

	toUs := slices.ContainsFunc(bounce.To, site.hasMailbox)
	if len(bounce.To) == 0 { // the text does not distinguish senders from recipients
		toUs = slices.ContainsFunc(bounce.Unclassified, site.hasMailbox) ||
			slices.ContainsFunc(bounce.Names, site.hasName)
	}

	// The text may describe several delivery attempts. A rejection by this site takes precedence over the others.
	answer := control.MessageAnswer{Verdict: control.VerdictUnclear}
	for _, r := range bounce.Rejections {
		// Skip rejections that were pasted from a log, because the log could be any server's.
		hasShortName := r.By.Name != "" && !strings.Contains(r.By.Name, ".")
		lacksReply := r.Reply == "" && !r.NoResponse
		if hasShortName || lacksReply {
			continue
		}

		presumablyOurs := !r.By.Known() && toUs
		ours := presumablyOurs || site.hasServer(r.By.Name, r.By.Addr)
		switch {
		case ours && r.NoResponse:
			return control.MessageAnswer{Verdict: control.VerdictSilent}, nil
		case ours && diagnose.IsUnknownRecipient(r.Kind, r.Reply):
			return control.MessageAnswer{Verdict: control.VerdictNobody}, nil
		case ours:
			return control.MessageAnswer{
				Verdict: control.VerdictReply,
				Reply:   possibleKey.ReplaceAllString(r.Reply, "…"),
				DNSBL:   dnsblOutcome(r.Reply),
			}, nil
		case r.By.Known() && answer.Verdict == control.VerdictUnclear:
			answer = control.MessageAnswer{Verdict: control.VerdictElsewhere, By: r.By.String()}
		}
	}
	return answer, nil
}

// mailSite holds the domains for which this site receives mail, and the names and addresses of their MX hosts.
type mailSite struct {
	domains []string
	hosts   []string
	addrs   []netip.Addr
}

// hasName reports whether name is one of the site's domains, or is below one.
func (s *mailSite) hasName(name string) bool {
	return slices.ContainsFunc(s.domains, func(domain string) bool { return diagnose.InDomain(name, domain) })
}

func (s *mailSite) hasMailbox(mailbox string) bool {
	domain, ok := diagnose.DomainOf(mailbox)
	return ok && s.hasName(domain)
}

// hasServer reports whether the server with the given name or address belongs to the site.
func (s *mailSite) hasServer(name string, addr netip.Addr) bool {
	if slices.Contains(s.addrs, addr) {
		return true
	}
	return name != "" && (s.hasName(name) || slices.Contains(s.hosts, name))
}

var (
	// dnsblWords matches the phrases with which MTAs report a DNSBL listing.
	dnsblWords = regexp.MustCompile(`(?i)blocked using|(?:black|block) ?list|blackhole|\blisted (?:at|by|in|on) |` +
		`\b(?:dnsbl|rbl)\b|spamhaus|abusix|spamcop`)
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
