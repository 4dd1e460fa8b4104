//go:build linux

package main

import (
	"strings"
	"testing"
	"time"
)

func TestHistory(t *testing.T) {
	tests := []struct {
		text           string
		want, wantLate int
	}{
		{"client=mail.partner", 2000, 2000},
		{"client=mail.example.net[", 1, 1},
		{"RCPT from unknown[198.18.10.1]", 0, 6000},
		{"RCPT from unknown[198.18.110.1]", 0, 5880},
		{"RCPT from unknown[198.18.210.1]", 0, 3900},
		{"RCPT from mail.deals.example[198.18.160.1]", 0, 5880},
		{"from=<info@deals.example>, size=", 0, 120},
		{"status=sent", 2001, 2001 + 120 + 2100 + 120},
	}

	now := time.Now()
	logs := history(mxshield, 0, now) + history(mxshield, 1, now)
	lateLogs := history(mxshieldLate, 0, now) + history(mxshieldLate, 1, now)
	for _, test := range tests {
		if got := strings.Count(logs, test.text); got != test.want {
			t.Errorf("the history of %s has %q %d times, want %d", mxshield, test.text, got, test.want)
		}
		if got := strings.Count(lateLogs, test.text); got != test.wantLate {
			t.Errorf("the history of %s has %q %d times, want %d", mxshieldLate, test.text, got, test.wantLate)
		}
	}
}

// A repeated guess would use none of an attacker's allowance.
func TestGuessesAreDistinct(t *testing.T) {
	seen := map[string]bool{}
	check := func(s session) {
		for _, r := range s.recipients {
			if !r.exists && seen[r.address] {
				t.Fatalf("%s is guessed twice, want once", r.address)
			}
			seen[r.address] = true
		}
	}

	for mx := range mxCount {
		for _, past := range pastAttack(mx) {
			check(past.session)
		}
	}
	for _, a := range attackers {
		for n := range attackSessions {
			check(a.session(n))
		}
	}
}
