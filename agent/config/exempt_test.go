package config

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseExemptPrefixes(t *testing.T) {
	cfg := mustParse(t, `exempt: [192.0.2.26, 198.51.100.0/28, "2001:db8::/48", "::ffff:192.0.2.27"]`)
	want := "[192.0.2.26/32 198.51.100.0/28 2001:db8::/48 192.0.2.27/32]"
	if got := fmt.Sprint(cfg.Ports.Exempt); got != want {
		t.Errorf("Exempt = %s, want %s", got, want)
	}
	if got := mustParse(t, "exempt: []\n").Ports.Exempt; len(got) != 0 {
		t.Errorf("an empty list gives Exempt = %v, want none", got)
	}
}

func TestParseRejectsInvalidExemptPrefixes(t *testing.T) {
	tooMany := "exempt:\n"
	for i := range maxExemptPrefixes + 1 {
		tooMany += fmt.Sprintf("  - 192.0.2.%d\n", i)
	}
	for _, tt := range []struct {
		text, wantText string
		line           int
	}{
		{"exempt:\n  - 192.0.2.26\n  - mail.example.org\n", "mail.example.org", 3},
		{"exempt: [192.0.2.26/24]\n", "host bits", 1},
		{"exempt: [0.0.0.0/0]\n", "every local IP address", 1},
		{"exempt: [\"::/0\"]\n", "every local IP address", 1},
		{"exempt: [192.0.2.26, 192.0.2.26/32]\n", "duplicate", 1},
		{tooMany, fmt.Sprintf("IPv4 entries: %d", maxExemptPrefixes+1), 2},
	} {
		got := wantErrorAt(t, tt.text, tt.line, tt.wantText)
		if !strings.HasPrefix(got.Text, "exempt") || !strings.Contains(got.Text, tt.wantText) {
			t.Errorf("Parse(%q): first error = %q, want one about exempt with %q", tt.text, got.Text, tt.wantText)
		}
	}
}
