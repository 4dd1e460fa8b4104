package abusereport

import (
	"strings"
	"testing"
	"time"
)

func TestIsMailAddress(t *testing.T) {
	for s, want := range map[string]bool{
		"abuse@example.net":     true,
		"abuse+x=y@example.net": true,
		"o'hara@example.net":    true,

		"":                                   false,
		"abuse":                              false,
		"@example.net":                       false,
		"a@b@example.net":                    false,
		"a b@example.net":                    false,
		"<a@example.net>":                    false,
		"a@b.example\r\nBcc: c@d.example":    false,
		"a@b.example\nRCPT TO:<c@d.example>": false,
		"a@b.example,c@d.example":            false,
		"Abuse <a@example.net>":              false,
		`"a b"@example.net`:                  false,
		"ä@example.net":                      false,
		"a@[192.0.2.7]":                      false,
		"a@example.net\x00":                  false,
		`a\013\010@example.net`:              false,
		strings.Repeat("a", 250) + "@example.net": false,
	} {
		if got := IsMailAddress(s); got != want {
			t.Errorf("IsMailAddress(%q) = %t, want %t", s, got, want)
		}
	}
}

// Neither the configured sender name nor a contact address from a registry can inject a header field.
func TestComposeReportPreventsHeaderInjection(t *testing.T) {
	now := time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)
	from := Sender{Address: "abuse@example.org", Name: "Müller \"Hosting\"\r\nBcc: a@example.com"}

	if _, err := ComposeReport(offender(1, now), nil, from, "a@b.example\r\nBcc: c@d.example", now); err == nil {
		t.Error("an address that contains a header field was accepted")
	}

	message, err := ComposeReport(offender(1, now), nil, from, "abuse@example.net", now)
	if err != nil {
		t.Fatal(err)
	}
	head, _, _ := strings.Cut(string(message.Encode()), "\r\n\r\n")
	if strings.Contains(head, "\r\nBcc:") || !strings.Contains(head, "\r\nTo: <abuse@example.net>\r\n") {
		t.Errorf("got this header, want a To field and no Bcc field:\n%s", head)
	}
}
