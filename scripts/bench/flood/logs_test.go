//go:build linux

package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestEachLoggedGuessCountsOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mail.log")
	for line, want := range map[string]int{
		// Postfix
		"reject: RCPT from unknown[198.18.4.1]: 550 5.1.1 <unknown4.0@example.org>: to=<unknown4.0@example.org>": 1,

		"warning: unknown[198.18.2.1]: SASL PLAIN authentication failed: (reason unavailable)": 1,
		"too many errors after RCPT from unknown[198.18.4.1]":                                  0,
		"4F00000001: to=<user4@example.org>, relay=virtual, dsn=2.0.0, status=sent":            0,

		// Exim
		"[198.18.8.1] F=<bot@client.invalid> rejected RCPT <unknown8.0@example.org>: Unrouteable address": 1,
		"plain_server authenticator failed for [198.18.13.1]: 535 Incorrect authentication data":          1,
	} {
		if err := os.WriteFile(path, []byte(line), 0o644); err != nil {
			t.Fatal(err)
		}

		got, err := countLogged(path, guessPattern)
		if got != want || err != nil {
			t.Errorf("%q has %d guesses (error %v), want %d", line, got, err, want)
		}
	}
}
