package config

import (
	"strings"
	"testing"
)

func TestParseBlockedPageURL(t *testing.T) {
	for s, want := range map[string]string{
		"https://mx.example.org/blocked": "https://mx.example.org/blocked/", "https://mx.example.org": "https://mx.example.org/", `""`: "",
	} {
		if c, err := Parse("f", []byte("blocked_page: "+s+"\n")); err != nil || c.BlockedPage != want {
			t.Errorf("%s: %v %+v", s, err, c)
		}
	}
	for _, s := range []string{
		"mx.example.org/blocked/", "'javascript:alert(1)'", "ftp://mx.example.org/", "https://a:b@mx.example.org/", "'https://mx.example.org/?a=b'",
		`"https://mx.example.org/\r\n250 OK"`, "https://mx.example.org/gespërrt/", "https:///blocked/", "https://mx.example.org/" + strings.Repeat("x", maxPageURLLength),
	} {
		if c, err := Parse("f", []byte("blocked_page: "+s+"\n")); err == nil || !strings.Contains(err.Error(), "blocked_page") {
			t.Errorf("%s: %v %+v", s, err, c)
		}
	}
}
