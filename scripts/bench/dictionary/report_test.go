//go:build linux

package main

import (
	"cmp"
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestFailures(t *testing.T) {
	tests := []struct {
		name    string
		defense string
		change  func(*result)
		want    string // part of the only failure; empty for none
	}{
		{"at the limit", mxshield, func(*result) {}, ""},
		{"too many guesses", mxshield, func(r *result) { r.Attacks[2].Guesses++ }, "got 1301 guesses"},
		{"no hits", mxshield, func(r *result) { r.Attacks[0].Guesses++ }, "0% hits got 151 guesses"},
		{"named attacker", mxshield, func(r *result) { r.Attacks[3].Guesses++ }, "name got 2601 guesses"},
		{"late: at the limit", mxshieldLate, func(*result) {}, ""},
		{"late: too many guesses", mxshieldLate, func(r *result) { r.Attacks[1].Guesses++ }, "got 501 guesses"},
		{"late: blocked at once", mxshieldLate, func(r *result) { r.Attacks[0].Guesses = 0 }, ""},
		{"late: lost mail", mxshieldLate, func(r *result) { r.ListLost = 2 }, "2 good messages"},
		{"late connection", mxshield, func(r *result) { r.Attacks[2].LastConnection = 2 * day }, "connected at 48.0 h"},
		{"lost list mail", mxshield, func(r *result) { r.ListLost = 2 }, "2 good messages"},
		{"lost ordinary mail", mxshield, func(r *result) { r.OrdinaryLost = 3 }, "3 good messages"},
		{"no attack", mxshield, func(r *result) { r.Attacks[2].Guesses = 0 }, "no guess"},
		{"too many batches", mxshield, func(r *result) { r.BatchGuesses++ }, "batch attacker got"},
		{"no batches", fail2banStock, func(r *result) { r.BatchGuesses = 0 }, "no guess of the batch attacker"},
		{"no DNSBL", mxshield, func(r *result) { r.DNSBLHits = 0 }, "no DNSBL hit"},
		{"the lab loses mail", noDefense, func(r *result) { r.ListLost = 2 }, "2 good messages"},
		{"fail2ban may lose mail", fail2banLong, func(r *result) { r.ListLost = 2 }, ""},
		{"fail2ban does not work", fail2banStock, func(r *result) { r.ListBlocks = 0 }, "never blocked"},
	}
	for _, test := range tests {
		r := result{Defense: test.defense, BatchGuesses: maxBatchGuesses, DNSBLHits: 1, ListBlocks: 1}
		for i, a := range attackers {
			guesses := cmp.Or(a.maxGuesses[test.defense], attackDays*recipientsPerDay)
			r.Attacks[i] = attackResult{Guesses: guesses, LastConnection: day}
		}
		test.change(&r)

		got := r.failures()
		if test.want == "" && len(got) > 0 {
			t.Errorf("%s: failures() = %q, want none", test.name, got)
		}
		if test.want != "" && (len(got) != 1 || !strings.Contains(got[0], test.want)) {
			t.Errorf("%s: failures() = %q, want one with %q", test.name, got, test.want)
		}
	}
}
