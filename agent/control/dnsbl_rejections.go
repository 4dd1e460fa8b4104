package control

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// An unblock lets a client connect again, but the mail server may still reject it because of a DNSBL. This file words
// what the operator can expect, for all commands and the helpdesk page.

// DNSBLReport tells which of the queried clients a mail server of the cluster rejects because of a DNSBL.
type DNSBLReport struct {
	// Rejections has the last rejection of each client on each node, unless the client has delivered mail since.
	Rejections []DNSBLRejection `json:"rejections,omitempty"`
	// Unchecked lists the peers that were not asked or did not answer. Their rejections are known only if they led to a
	// block.
	Unchecked []string `json:"unchecked,omitempty"`
	// WithLogins lists the clients from which users have recently logged in, on any node.
	WithLogins []netip.Prefix `json:"with_logins,omitempty"`
	// LastMail has a lower bound for the time of each client's last accepted message. It is at most a day early.
	LastMail map[netip.Prefix]time.Time `json:"-"`
}

// DNSBLRejection is a mail server's rejection of a client because of a DNSBL.
type DNSBLRejection struct {
	Client netip.Prefix `json:"client"`         // client that was rejected
	Node   string       `json:"node"`           // node of the mail server
	List   string       `json:"list,omitempty"` // name of the DNSBL without its access key, if known
	Time   time.Time    `json:"time"`           // time of the rejection, or of the block that it caused
}

// Rejects reports whether r has a rejection of a client in p. r may be nil.
func (r *DNSBLReport) Rejects(p netip.Prefix) bool {
	return r != nil && slices.ContainsFunc(r.Rejections, func(d DNSBLRejection) bool { return d.Client.Overlaps(p) })
}

const exemptionHint = `To accept its mail, see "Exempt a sender from a DNSBL" in ` + "`mxshieldctl manual unblock`."

// Warning describes the rejections and their remedy, or returns "" if there are none. r may be nil.
func (r *DNSBLReport) Warning() string {
	if r == nil || len(r.Rejections) == 0 {
		return ""
	}

	// Describe the first client, and only name the others.
	client := r.Rejections[0].Client
	var nodesByList nodeGroups
	var others []string
	for _, rejection := range r.Rejections {
		name := ShortPrefix(rejection.Client)
		if rejection.Client.Overlaps(client) {
			nodesByList.add(cmp.Or(rejection.List, "a DNSBL"), rejection.Node)
		} else if !slices.Contains(others, name) {
			others = append(others, name)
		}
	}

	var clauses []string
	for _, group := range nodesByList {
		nodes := SummarizeNames(slices.Compact(slices.Sorted(slices.Values(group.nodes))))
		clauses = append(clauses, "the mail server on "+nodes+" recently rejected it as listed on "+group.text)
	}
	text := fmt.Sprintf("Mail from %s may bounce even without a block: %s. %s",
		ShortPrefix(client), Printable(hint.JoinWithAnd(clauses)), exemptionHint)
	if len(others) > 0 {
		text += " A DNSBL also caused rejections of " + SummarizeNames(others) + "."
	}
	return text
}

// Doubt returns a clause for a headline about the first rejection, or "" if there is none. The clause has a pronoun for
// the client that is named by subject. r may be nil.
func (r *DNSBLReport) Doubt(subject string) string {
	if r == nil || len(r.Rejections) == 0 {
		return ""
	}

	first := r.Rejections[0]
	client := ShortPrefix(first.Client)
	if client == subject {
		client = "it"
	}
	return Printable(fmt.Sprintf("the mail server on %s recently rejected %s as listed on %s",
		first.Node, client, cmp.Or(first.List, "a DNSBL")))
}

// MayHaveMailSince reports whether a client may have delivered mail since the given time. r may be nil.
func (r *DNSBLReport) MayHaveMailSince(client netip.Prefix, t time.Time) bool {
	return r != nil && r.LastMail[client].Add(24*time.Hour).After(t)
}

// AfterUnblock returns the sentences about what follows the unblocking or allowlisting of a client. entries must
// include the blocks that no longer apply to it, and may include its allowlist entries. The result is "" for a network,
// without such a block, and if no queued mail is to be expected. hasDelivered is set if its mail has arrived again. r
// is nil if the agent is not running.
func (r *DNSBLReport) AfterUnblock(client netip.Prefix, entries []block.Entry, hasDelivered bool) string {
	var wasBlocked, wasForLogins, wasForListing, closedLoginPorts bool
	for _, e := range entries {
		if e.Kind == block.Block {
			wasBlocked = true
			wasForLogins = wasForLogins || e.Cause == block.AuthBrute
			wasForListing = wasForListing || e.IsForListing()
			closedLoginPorts = closedLoginPorts || e.Scope == block.ScopeAll
		}
	}
	hasUsers := r != nil && slices.Contains(r.WithLogins, client)

	switch {
	case !wasBlocked || isNetwork(client):
		return ""
	case wasForLogins && isAllowlistedForever(client, entries):
		return "Its users can log in again. Correct any wrong password that a device has saved."
	case wasForLogins:
		return "Its users can log in again. " +
			"Correct any wrong password that a device has saved, or the block may return."
	case hasUsers && closedLoginPorts:
		return "Its users can log in again."
	case r.Rejects(client) || hasUsers || hasDelivered:
		return ""
	case r == nil && wasForListing:
		return "The mail server may still reject it because of a DNSBL. " + exemptionHint
	case r != nil && len(r.Unchecked) > 0:
		return "The sending server usually retries within an hour. " +
			"DNSBL rejections on " + SummarizeNames(r.Unchecked) + " were not checked."
	}
	return RetryNotice
}

// isAllowlistedForever reports whether entries has a permanent allowlist entry for client that has not been removed.
func isAllowlistedForever(client netip.Prefix, entries []block.Entry) bool {
	return slices.ContainsFunc(entries, func(allow block.Entry) bool {
		if allow.Kind != block.Allow || !allow.Until.IsZero() || !allow.Prefix.Overlaps(client) {
			return false
		}
		return !slices.ContainsFunc(entries, func(e block.Entry) bool { return e.Cancels(&allow) })
	})
}

// addDNSBLReport adds the rejections of the clients that were unblocked or allowlisted to done. Within a network, it
// covers the clients that were blocked for a listing.
func (r *request) addDNSBLReport(done *Done) {
	running, ok := r.server.agent.(Agent)
	if !ok || len(done.Results) == 0 {
		return
	}

	var clients []netip.Prefix
	for _, result := range done.Results {
		clients = append(clients, result.Entry.Prefix)
		for _, ended := range slices.Concat(result.Cancelled, result.Overridden) {
			if ended.IsForListing() && ended.Prefix.Bits() > result.Entry.Prefix.Bits() {
				clients = append(clients, ended.Prefix)
			}
		}
	}

	slices.SortFunc(clients, netip.Prefix.Compare)
	done.DNSBL = running.DNSBLRejections(r.Context(), slices.Compact(clients))
}
