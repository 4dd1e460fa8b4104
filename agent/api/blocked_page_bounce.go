package api

import (
	"cmp"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/ops/diagnose"
	"github.com/mxshield/mxshield/agent/ops/diagnose/pasted"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file explains a bounce that a visitor pasted into the page for blocked senders. With mx.example.org as this
// site's server, the verdicts are:
//
//	mx.example.org timed out                       VerdictSilent: this is what a blocked sender sees
//	mx.example.org said "550 5.1.1 User unknown"   VerdictNobody
//	mx.example.org gave any other reply            VerdictReply
//	mx.example.net rejected the mail               VerdictElsewhere
//	the bounce contains a link to this page        VerdictLink

// ReadMessage determines from a bounce message which server rejected the mail. It queries neither DNS nor the logs, so
// it reveals nothing about the addresses that a visitor submits.
func (h *PublicHandler) ReadMessage(text string) (control.MessageAnswer, error) {
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return control.MessageAnswer{}, err
	}

	bounce := pasted.Parse(text)

	// The site has only what is public in the DNS, so that the verdict confirms no other name or address of a node.
	var site mailSite
	nodes := allowlist.Nodes(nodeIdentities(h.opts.Explainer.opts.Node, h.opts.Cluster))
	site.domains, site.addrs = h.opts.MXs.DomainsAndAddrs(nodes...)
	site.hosts = h.opts.MXs.Hosts()

	// A link to this page identifies the block. The sender's domain is only needed to check its SPF record.
	if token := h.opts.Page.FindToken(text); token != "" {
		answer := control.MessageAnswer{Verdict: control.VerdictLink, Link: token}
		if len(bounce.From) > 0 {
			if domain, ok := pasted.DomainOf(bounce.From[0]); ok && !site.hasName(domain) {
				answer.Domain = domain
			}
		}
		return answer, nil
	}
	return site.explainRejections(&bounce), nil
}

// explainRejections returns the verdict for a bounce that has no link to this site's page.
func (site *mailSite) explainRejections(bounce *pasted.Question) control.MessageAnswer {
	isToSite := slices.ContainsFunc(bounce.To, site.hasMailbox)
	if len(bounce.To) == 0 { // the text does not distinguish senders from recipients
		isToSite = slices.ContainsFunc(bounce.Unclassified, site.hasMailbox) ||
			slices.ContainsFunc(bounce.Names, site.hasName)
	}

	// The text may describe several delivery attempts. A rejection by this site takes precedence over the others.
	otherServer := "" // the first server of another site that rejected the mail
	for _, r := range bounce.Rejections {
		// Skip rejections that were pasted from a log, because the log could be any server's. They can be recognized by
		// a host name without a domain, or by a missing reply.
		hasShortName := r.By.Name != "" && !strings.Contains(r.By.Name, ".")
		lacksReply := r.Reply == "" && !r.NoResponse
		if hasShortName || lacksReply {
			continue
		}

		// A reply without a server's name may be from any server on the path. The verdict for an unknown recipient
		// does not say who rejected the message.
		mayBeAnyServer := r.IsUnattributed() && !diagnose.IsUnknownRecipient(r.Kind, r.Reply)
		presumablyOurs := !r.By.Known() && isToSite && !mayBeAnyServer
		if presumablyOurs || site.hasServer(r.By.Name, r.By.Addr) {
			return explainOwnRejection(r)
		}
		otherServer = cmp.Or(otherServer, r.By.String()) // By is empty if the bounce names no server
	}

	if otherServer != "" {
		return control.MessageAnswer{Verdict: control.VerdictElsewhere, By: otherServer}
	}
	return control.MessageAnswer{Verdict: control.VerdictUnclear}
}

// explainOwnRejection returns the verdict for a rejection by one of this site's servers.
func explainOwnRejection(r pasted.Rejection) control.MessageAnswer {
	if r.NoResponse {
		return control.MessageAnswer{Verdict: control.VerdictSilent}
	}
	if diagnose.IsUnknownRecipient(r.Kind, r.Reply) {
		return control.MessageAnswer{Verdict: control.VerdictNobody}
	}
	return control.MessageAnswer{
		Verdict: control.VerdictReply,
		Reply:   possibleKey.ReplaceAllString(r.Reply, "…"),
		DNSBL:   dnsblOutcome(r.Reply),
	}
}

// mailSite holds the domains for which this site receives mail, and the names and addresses of their MX hosts.
type mailSite struct {
	domains []string
	hosts   []string
	addrs   []netip.Addr
}

// hasName reports whether name is one of the site's domains, or is below one.
func (site *mailSite) hasName(name string) bool {
	return slices.ContainsFunc(site.domains, func(domain string) bool { return resolve.InDomain(name, domain) })
}

func (site *mailSite) hasMailbox(mailbox string) bool {
	domain, ok := pasted.DomainOf(mailbox)
	return ok && site.hasName(domain)
}

// hasServer reports whether the server with the given name or address belongs to the site.
func (site *mailSite) hasServer(name string, addr netip.Addr) bool {
	if slices.Contains(site.addrs, addr) {
		return true
	}
	return name != "" && (site.hasName(name) || slices.Contains(site.hosts, name))
}

var (
	// dnsblWords matches the phrases with which MTAs report a DNSBL listing.
	dnsblWords = regexp.MustCompile(`(?i)blocked using|(?:black|block) ?list|blackhole|\blisted (?:at|by|in|on) |` +
		`\b(?:dnsbl|rbl)\b|spamhaus|abusix|spamcop`)
	// otherListWords matches replies about other kinds of lists, such as URI blocklists. They concern the content of
	// one message, and not the sending server.
	otherListWords = regexp.MustCompile(`(?i)\b(?:not listed|url|uri|uribl|surbl|attachment)s?\b`)
	emailAddress   = regexp.MustCompile(`\S+@\S+`)
	// possibleKey matches a word that may be the access key of a DNSBL, which visitors must not see: a long word, or
	// one at the end of a truncated reply. Package diagnose has already masked the keys that are followed by their
	// zone, but a line break or the truncation may have separated the two.
	possibleKey = regexp.MustCompile(`[[:alnum:]]{24,}|[\w.-]+…$`)
)

// dnsblOutcome returns how a DNSBL caused an SMTP reply such as "554 5.7.1 Client host [192.0.2.7] blocked using
// dnsbl.example.net", or "" if the reply has another cause.
func dnsblOutcome(reply string) control.DNSBLOutcome {
	reply = emailAddress.ReplaceAllString(reply, "") // an address such as blacklist@example.org must not match
	match := dnsblWords.FindStringIndex(reply)
	if match == nil || otherListWords.MatchString(reply) {
		return ""
	}

	// Many replies begin with "Error: ", so only the text from the match on tells whether the DNSBL itself failed.
	if maillog.IsDNSBLError([]byte(reply[match[0]:])) {
		return control.DNSBLFailed
	}
	return control.DNSBLListed
}
