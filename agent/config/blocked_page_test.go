package config

import (
	"strings"
	"testing"
)

func TestParseBlockedPageURL(t *testing.T) {
	for s, want := range map[string]string{
		"https://mx.example.org/blocked": "https://mx.example.org/blocked/",
		"https://mx.example.org":         "https://mx.example.org/",
		`""`:                             "",
	} {
		if got := mustParse(t, "blocked_page: "+s+"\n").BlockedPage; got != want {
			t.Errorf("blocked_page: %s gives %q, want %q", s, got, want)
		}
	}
}

func TestParseRejectsInvalidBlockedPageURL(t *testing.T) {
	for _, s := range []string{
		"mx.example.org/blocked/",
		"'javascript:alert(1)'",
		"ftp://mx.example.org/",
		"https://a:b@mx.example.org/",
		"'https://mx.example.org/?a=b'",
		`"https://mx.example.org/\r\n250 OK"`,
		"https://mx.example.org/gespërrt/",
		"https:///blocked/",
		"https://mx.example.org/" + strings.Repeat("x", maxPageURLLength),
	} {
		wantError(t, "blocked_page: "+s+"\n", "blocked_page")
	}
}
