package control

import "testing"

func TestDescribeRules(t *testing.T) {
	for rules, want := range map[string]string{
		"":                               "",
		"unknown-recipient 12x, trap 1x": "12 unknown recipients, 1 spamtrap hit",
		"talks-first 1x, elsewhere":      "1 pregreet, reports from peers",
		"listed 80x":                     "DNSBL listing", // stored evidence may count the points
		GuessedAccount:                   "distributed brute force on one account",
		"listed on bl.example.net":       "listed on bl.example.net",
		"future-rule 3x, relay 2x":       "future-rule 3x, 2 relay attempts",
		"relay 99999999999x":             "relay 99999999999x",
	} {
		if got := DescribeRules(rules); got != want {
			t.Errorf("DescribeRules(%q) = %q, want %q", rules, got, want)
		}
	}
}
