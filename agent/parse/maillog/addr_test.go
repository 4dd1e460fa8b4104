package maillog

import "testing"

func TestParseAddr(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.1":        "192.0.2.1",
		"::ffff:192.0.2.1": "192.0.2.1",
		"fe80::1%eth0":     "fe80::1",
		"0.0.0.0":          "",
		"::ffff:0.0.0.0":   "",
		"::%eth0":          "",
		"192.0.2.01":       "",
		"192.0.2.1:25":     "",
		"unknown":          "",
	} {
		got := ""
		if a, ok := parseAddr([]byte(text)); ok {
			got = a.String()
		}
		if got != want {
			t.Errorf("parseAddr(%q) = %q, want %q", text, got, want)
		}
	}
}
