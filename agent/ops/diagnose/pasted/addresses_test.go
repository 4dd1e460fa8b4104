package pasted

import (
	"fmt"
	"testing"
)

func TestFindAddrsInEveryIPv6Notation(t *testing.T) {
	for text, want := range map[string]string{
		"from mx[IPv6:2001:db8::7]:25":              "[2001:db8::7]",
		"it is 2001:db8::7.":                        "[2001:db8::7]",
		"2001:db8::7.25 > 2001:db8::8.40000":        "[2001:db8::7 2001:db8::8]",
		"from 2001:db8::192.0.2.7":                  "[2001:db8::c000:207 192.0.2.7]",
		"from ::ffff:192.0.2.7":                     "[192.0.2.7]",
		"RCPT from unknown[64:ff9b::c000:207]: 550": "[64:ff9b::c000:207]",
		"from mx ([IPv6:64:ff9b:1:5::c000:207])":    "[64:ff9b:1:5::c000:207]",
		"rip=64:ff9b::192.0.2.7, TLS":               "[64:ff9b::c000:207 192.0.2.7]",
		"the translator has 64:ff9b::/96":           "[]",
		"at 12:00:64, in std::map":                  "[]",
	} {
		if got := fmt.Sprint(findAddrs(text)); got != want {
			t.Errorf("findAddrs(%q) = %s, want %s", text, got, want)
		}
	}
}
