package control

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
)

// The agent gives a client points for what it does, under scoring rules such as "talks-first", and blocks it when its
// score is high enough. The names of these rules and of the block causes appear in the config and in JSON, so they
// cannot change. This file maps them to the words that text output uses.

// ruleLabels has a row for each scoring rule. A rule without a plural is shown without a count, because its points do
// not come from a number of events. Labels have no commas, because commas separate the rules in a list.
var ruleLabels = map[string]struct{ singular, plural string }{
	// Mail to recipients that do not exist
	"unknown-recipient":          {"unknown recipient", "unknown recipients"},
	"unknown-beside-good":        {"unknown recipient after a valid one", "unknown recipients after a valid one"},
	"unknown-former":             {"probably deleted mailbox", "probably deleted mailboxes"},
	"unknown-to-bounce":          {"bounce to an unknown recipient", "bounces to unknown recipients"},
	"unknown-from-correspondent": {"unknown recipient from a known client", "unknown recipients from a known client"},
	"unknown-in-a-rush":          {"rapid bounce to an unknown recipient", "rapid bounces to unknown recipients"},
	"hammers-recipient":          {"rapid retry of an unknown recipient", "rapid retries of unknown recipients"},
	"trap":                       {"spamtrap hit", "spamtrap hits"},

	// Spam
	"spam":      {"spam rejection", "spam rejections"},
	"listed":    {singular: "DNSBL listing"},
	"complaint": {"complaint", "complaints"},

	// Abuse of the protocol, and floods
	"talks-first":       {"pregreet", "pregreets"},
	"relay":             {"relay attempt", "relay attempts"},
	"relay-same-domain": {"repeated relay attempt", "repeated relay attempts"},
	"relay-former":      {"relay attempt to a former domain", "relay attempts to former domains"},
	"too-many-errors":   {"session with too many errors", "sessions with too many errors"},
	"protocol-error":    {"protocol error", "protocol errors"},
	"no-reverse-name":   {singular: "no verified reverse DNS"},
	"name-refused":      {"connection without a PTR record", "connections without a PTR record"},
	"greeting-refused":  {"rejected HELO name", "rejected HELO names"},
	"sender-refused":    {"rejected sender address", "rejected sender addresses"},
	"over-limit":        {"rate limit hit", "rate limit hits"},
	"login-not-offered": {"AUTH command where AUTH is not offered", "AUTH commands where AUTH is not offered"},
	"login-too-early":   {"AUTH command before STARTTLS", "AUTH commands before STARTTLS"},
	"weighted":          {singular: "events with a custom weight"},
	"stalled":           {"stalled session", "stalled sessions"},
	"stalled-no-name": {
		"stalled session with generic or no reverse DNS", "stalled sessions with generic or no reverse DNS",
	},
	"stalled-submission": {"stalled submission session", "stalled submission sessions"},
	"storm":              {"storm of sessions or rejections", "storms of sessions or rejections"},
	"storm-submission":   {"storm on the users' ports", "storms on the users' ports"},

	// Failed logins
	"wrong-login": {"failed login with a new name", "failed logins with new names"},
	"wrong-login-nameless": {
		"failed login with a repeated or unlogged name", "failed logins with repeated or unlogged names",
	},
	"hammers-login": {"rapid login retry", "rapid login retries"},
	GuessedAccount:  {singular: "distributed brute force on one account"},

	// Adjustments
	"elsewhere":           {singular: "reports from peers"},
	"known":               {"recently valid recipient not counted", "recently valid recipients not counted"},
	"greylisted-valid":    {"greylisted valid recipient", "greylisted valid recipients"},
	"deferred-after-data": {"recipient deferred after DATA", "recipients deferred after DATA"},
	"unknown-offset":      {"unknown recipient offset by greylisting", "unknown recipients offset by greylisting"},
	"again":               {"repeat or harmless event not counted", "repeats or harmless events not counted"},

	// Credit for legitimate activity
	"accepted":         {"message accepted", "messages accepted"},
	"accepted-unnamed": {"message accepted with reduced credit", "messages accepted with reduced credit"},
	"named-late": {
		"reduced credit cancelled for a repeated recipient", "reduced credits cancelled for repeated recipients",
	},
	"new-reader":     {"additional valid recipient", "additional valid recipients"},
	"same-reader":    {"credit cancelled for a repeated recipient", "credits cancelled for repeated recipients"},
	"regular-reader": {"credit lowered for a repeated recipient", "credits lowered for repeated recipients"},
	"forgiven":       {singular: "violations cancelled by accepted mail"},
	"taken-back":     {"credit cancelled for a rejected message", "credits cancelled for rejected messages"},
	"login":          {"login credit", "login credits"},
	"mistyped":       {"successful login after a failure", "successful logins after failures"},
}

// DescribeRule returns the words for a scoring rule that applied the given number of times, such as "2 pregreets". It
// omits a count of 0. The result is "" if there is no rule with that name.
func DescribeRule(name string, times uint32) string {
	label := ruleLabels[name]
	switch {
	case times == 0 || label.plural == "":
		return cmp.Or(label.plural, label.singular)
	case times == 1:
		return "1 " + label.singular
	}
	return strconv.FormatUint(uint64(times), 10) + " " + label.plural
}

// DescribeRules converts a list of rules as in [Grounds].Reason to words. For example, "talks-first 2x, elsewhere"
// becomes "2 pregreets, reports from peers". Other text, such as a rule from a later release, is returned unchanged.
func DescribeRules(rules string) string {
	items := strings.Split(rules, ", ")
	for i, item := range items {
		name, count, hasCount := strings.Cut(item, " ")
		times, err := strconv.ParseUint(strings.TrimSuffix(count, "x"), 10, 32)
		if hasCount && err != nil {
			continue // not of the form "name" or "name 2x"
		}
		items[i] = cmp.Or(DescribeRule(name, uint32(times)), item)
	}
	return strings.Join(items, ", ")
}

// causeLabels omits the causes whose names need no translation.
var causeLabels = map[block.Cause]string{
	block.Dictionary:    "dictionary attack",
	block.DNSBL:         "DNSBL listing",
	block.RelayProbe:    "relay attempts",
	block.AuthBrute:     "brute force",
	block.Trap:          "spamtrap",
	block.Complaint:     "complaints",
	block.ProtocolAbuse: "protocol violations or spam",
}

// DescribeCause returns the words for a block cause. Unlike [Offence], it reveals spamtraps, so it is only for
// operators.
func DescribeCause(c block.Cause) string { return cmp.Or(causeLabels[c], c.String()) }
