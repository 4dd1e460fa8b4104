package replay

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// This file checks the points in the generated table of rules.md.

// ruleExamples holds for each rule a log that applies it. The evidence lists credits only after an offence.
var ruleExamples = map[string]logStep{
	"unknown-recipient":   newUnknownRcpt,
	"unknown-beside-good": rcptAfterValid("sender@partner.example"),
	"unknown-former": sequence(fromAddr(distantAddr, mailToEach(5), rcptUnknown("former")),
		rcptUnknown("former")),
	"unknown-to-bounce":          rcptBounce(anyNew),
	"unknown-from-correspondent": sequence(mailFromThreeUsers, newUnknownRcpt),
	"unknown-in-a-rush":          atOnce(4, rcptBounce(anyNew)),
	"trap":                       sequence(withSpamtraps, spamtrapHit),
	"spam":                       spamRejected,
	"talks-first":                pregreetAndDrop,
	"relay":                      newRelayDomain,
	"relay-same-domain":          atOnce(1+2, relayAttempt("sender", "other")), // the evidence rounds to tenths
	"relay-former": sequence(fromAddr(distantAddr, mailToEach(5), relayAttempt("sender", "former")),
		relayAttempt("sender", "former")),
	"too-many-errors":  logLines("postfix/smtpd[7]: too many errors after UNKNOWN from CLIENT"),
	"protocol-error":   smtpError,
	"name-refused":     ptrRejected("550 5.7.1"),
	"greeting-refused": heloRejected("504 5.5.2"),
	"sender-refused":   senderRejected("550 5.1.8"),
	"over-limit": sequence(withConfig("weights: {rate_limit: 2}"),
		logLines("postfix/smtpd[7]: warning: Connection rate limit exceeded: 61 from CLIENT for service smtp")),
	"login-not-offered": authNotOffered,
	"login-too-early":   atOnce(2, authBeforeTLS),
	"weighted": sequence(withConfig("weights: {lost_connection: 1}"),
		logLines("postfix/smtpd[7]: lost connection after RCPT from CLIENT")),
	"storm":            atOnce(500, hangUp("smtpd")),
	"storm-submission": atOnce(500, hangUp("submission/smtpd")),
	"greylisted-valid": sequence(fromAddr(distantAddr, mailTo("anna")), rcptGreylisted("anna")),
	"deferred-after-data": logLines("postfix/cleanup[8]: 4A1B2C: milter-reject: END-OF-MESSAGE from CLIENT: " +
		"4.7.1 Try again later; from=<s@partner.example> to=<anna@example.org> proto=ESMTP helo=<h>"),
	"unknown-offset":       sequence(fromAddr(distantAddr, mailTo("anna")), rcptGreylisted("anna"), newUnknownRcpt),
	"wrong-login":          newLoginName,
	"wrong-login-nameless": namelessFailure,
	"hammers-login":        atOnce(8, oldPassword),
	"hammers-recipient":    atOnce(8, rcptUnknown("former")),
	"known":                sequence(fromAddr(distantAddr, mailTo("anna")), rcptUnknown("anna")),
	"again":                atOnce(2, rcptUnknown("former")),
	"accepted":             sequence(newLoginName, mailTo("anna")),
	"accepted-unnamed":     sequence(newLoginName, atOnce(4, queuedMessage)),
	"named-late":           sequence(newLoginName, mailTo("anna"), atOnce(3, queuedMessage), mailTo("anna")),
	"new-reader":           sequence(newLoginName, mailTo("anna", "ben")),
	"same-reader":          sequence(newLoginName, atOnce(2, mailTo("anna"))),
	"regular-reader":       sequence(newLoginName, mailToEach(8), mailToEach(1)),
	"forgiven":             sequence(heloRejected("504 5.5.2"), mailTo("anna")),
	"taken-back":           sequence(newLoginName, discardedInQueue),
	"login":                sequence(newLoginName, loginAs("anna")),
	"mistyped":             sequence(failAs("anna"), loginAs("anna")),
}

// rulesWithoutLogLine lists the rules that need DNS, peers, complaints or a flood. TestEachRuleAddsExpectedPoints in
// package score checks their points.
var rulesWithoutLogLine = []string{
	"listed", "no-reverse-name", "elsewhere", "complaint", "stalled", "stalled-no-name", "stalled-submission",
}

// ruleRow matches the name and the points in a row of the table.
var ruleRow = regexp.MustCompile("(?m)^\\|[^|]+\\| `([a-z-]+)` \\| ([^|]+) \\|")

// pointsOfRule returns the points of one application of a rule in the client's evidence, in the format of the table.
func pointsOfRule(l *manualLog, rule string) string {
	var parts []string
	breakdowns := l.evidence().Breakdowns()
	for _, category := range allScores {
		for _, b := range breakdowns {
			if b.Category != category.String() {
				continue
			}

			label, _, _ := strings.Cut(b.Describe(), ",")
			for _, item := range b.Rules {
				if item.Rule == rule {
					points := item.Points / float64(max(1, item.Times))
					parts = append(parts, fmt.Sprintf("%+g %s", points, label))
				}
			}
		}
	}

	if slices.ContainsFunc(parts, func(part string) bool { return strings.HasPrefix(part, "+0 ") }) {
		return "0"
	}
	return strings.Join(parts, ", ")
}

func TestManualRulePointsHoldInReplay(t *testing.T) {
	page, err := os.ReadFile("../../ctl/manual/rules.md")
	if err != nil {
		t.Fatal(err)
	}

	_, table, _ := strings.Cut(string(page), "begin generated: rules")
	table, _, _ = strings.Cut(table, "end generated: rules")
	rows := ruleRow.FindAllStringSubmatch(table, -1)
	if want := len(ruleExamples) + len(rulesWithoutLogLine); len(rows) != want {
		t.Errorf("the table has %d rules, but this test knows %d", len(rows), want)
	}

	for _, row := range rows {
		rule, want := row[1], row[2]
		if slices.Contains(rulesWithoutLogLine, rule) {
			continue
		}

		t.Run(rule, func(t *testing.T) {
			example := ruleExamples[rule]
			if example == nil {
				t.Fatal("the rule is missing from ruleExamples")
			}

			l := newManualLog(t)
			l.run(example)

			if got := pointsOfRule(l, rule); got != want {
				t.Errorf("got points %q, want %q\n%s", got, want, l.describe())
			}
		})
	}
}
