package commands

import (
	"cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// This file maps identifiers of the control API, which cannot change, to the terms that text output uses.

var (
	// listResultNames describes the answer of a DNSBL about an address.
	listResultNames = map[string]string{
		"listed": "LISTED", "clean": "not listed", "welcome": "allowlisted", "no_ipv6": "not queried (no IPv6 support)",
	}

	listStateNames   = map[string]string{"new": "being tested", "unsupported": "not supported"}
	peerStateNames   = map[string]string{"unreached": "never reached"}
	auditActionNames = map[string]string{"spare": "exempt", "disallow": "allow remove"}

	// dropReasonNames describes why the eBPF filter dropped a packet.
	dropReasonNames = map[string]string{
		"drop_exact": "blocked client", "drop_cidr": "blocked network", "drop_ext_headers": "IPv6 extension headers",
		"drop_limited_source": "client rate limit", "drop_limited_total": "total rate limit",
		"drop_held": "pre-accept lookup", "drop_stranger": "flood protection",
	}

	// complaintCauseNames describes why a spam complaint was not counted.
	complaintCauseNames = map[string]string{
		"no_mail": "not email", "no_complaint": "not about spam", "elsewhere": "received elsewhere",
		"own_user": "sent by a local user", "not_in_log": "not in the log", "log_ended": "older than the log",
		"by_list": "resent by a mailing list", "again": "repeated", "too_many": "over the limit",
	}

	// senderRelationNames describes how the why command found that a host sends mail for a name.
	senderRelationNames = map[string]string{
		"address": "A/AAAA record", "spf": "SPF record", "mx": "MX record",
		"text": "found in the text", "mail_from": "seen in MAIL FROM", "login": "logins of the account",
	}

	// overridingRuleNames explains why a block is not in effect, given the rule that decides instead.
	overridingRuleNames = map[block.Rule]string{
		block.RuleNever: "exempt", block.RuleConfig: "allowlisted in the config", block.RuleManualAllow: "allowlisted",
		block.RuleSender: "exempt from automatic blocks", block.RuleManualBlock: "a manual block applies",
		block.RuleBlock: "another block applies", block.RuleCleared: "unblocked", block.RuleNone: "expired",
	}

	// ignoreReasonNames explains why this node ignores an entry; see block.Listed.Ignored.
	ignoreReasonNames = map[string]string{
		"suspended": "its node is suspended", "voided": "its node was cleared", "future": "dated in the future",
		"network": "network block of a peer", "over_budget": "over its node's limit",
		"unused_dnsbl": "DNSBL not used here", "known_client": "client known here",
	}
)

// displayName returns the term for id in names, or id itself if there is none.
func displayName[ID ~string](names map[ID]string, id ID) string { return cmp.Or(names[id], string(id)) }

// formatCauseName returns the words for the block cause with the given name.
func formatCauseName(name string) string {
	var cause block.Cause
	if name == "" || cause.UnmarshalText([]byte(name)) != nil {
		return name
	}
	return control.DescribeCause(cause)
}

// formatScope names the ports that a block closes.
func formatScope(s block.Scope) string {
	if s == block.ScopeMX {
		return "25"
	}
	return s.String()
}

// signNames maps the signs of a compromised account to the names that the manual uses.
var signNames = map[string]string{
	"strangers":                    "new recipients",
	"strangers from a new network": "new recipients from a new network",
	"failures":                     "delivery failures",
	"new networks":                 "new providers",
	"other networks":               "new networks",
	"many recipients":              "high volume",
}
