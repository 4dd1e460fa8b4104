package config

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

func TestParseExemptPrefixes(t *testing.T) {
	c, err := Parse("x", []byte("exempt: [192.0.2.26, 198.51.100.0/28, \"2001:db8::/48\", \"::ffff:192.0.2.27\"]\n"))
	if err != nil || fmt.Sprint(c.Ports.Exempt) != "[192.0.2.26/32 198.51.100.0/28 2001:db8::/48 192.0.2.27/32]" {
		t.Errorf("%v, %v", c.Ports.Exempt, err)
	}
	if c, err := Parse("x", []byte("exempt: []\n")); err != nil || len(c.Ports.Exempt) != 0 {
		t.Errorf("empty: %v, %v", c.Ports.Exempt, err)
	}
	many := "exempt:\n"
	for i := range maxExemptPrefixes + 1 {
		many += fmt.Sprintf("  - 192.0.2.%d\n", i)
	}
	for _, bad := range []struct {
		text, wantText string
		line           int
	}{
		{"exempt:\n  - 192.0.2.26\n  - mail.example.org\n", "mail.example.org", 3},
		{"exempt: [192.0.2.26/24]\n", "host bits", 1},
		{"exempt: [0.0.0.0/0]\n", "every local IP address", 1},
		{"exempt: [\"::/0\"]\n", "every local IP address", 1},
		{"exempt: [192.0.2.26, 192.0.2.26/32]\n", "duplicate", 1},
		{many, "IPv4 entries: 17", 1},
	} {
		_, err := Parse("x", []byte(bad.text))
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(e.Text, bad.wantText) || !strings.HasPrefix(e.Text, "exempt") || e.Hint == "" || bad.text != many && e.Line != bad.line {
			t.Errorf("%q: %v", bad.text, err)
		}
	}
}
