package dnsblkey

import (
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const key = "abcdefgh0123456789abcdefgh"

// In each text, KEY marks where a key stands and must be masked. A text without it must stay unchanged.
func TestMask(t *testing.T) {
	for _, text := range []string{
		"",
		"blocked using KEY.zen.dq.spamhaus.net; see https://check.example.net/",
		"warning: 7.2.0.192.KEY.zen.dq.spamhaus.net: RBL lookup error",
		"KEY.ZEN.DQ.Spamhaus.net.",
		"(KEY.combined.mail.abusix.zone, KEY.dbl.dq.spamhaus.net=127.0.1.2)",
		"192.0.2.7 is listed at KEY.bl.example.net (127.0.0.2)",
		"is in an RBL (KEY.bl.example.net), Listed at KEY.bl.example.net",
		"warning: 7.2.0.192.KEY.bl.example.net: RBL lookup error",
		"blocked using zen.dq.spamhaus.net",
		"blocked using b.barracudacentral.org",
		"connect from ec2-192-0-2-7-compute1.example.net[192.0.2.7]",
	} {
		in := strings.ReplaceAll(text, "KEY", key)
		want := strings.ReplaceAll(text, "KEY", "***")
		if got := Mask(in); got != want {
			t.Errorf("Mask(%q) = %q, want %q", in, got, want)
		}
	}
}

func TestCut(t *testing.T) {
	for _, tt := range []struct{ name, wantKey, wantZone string }{
		{key + ".zen.dq.spamhaus.net", key, "zen.dq.spamhaus.net"},
		{"short.combined.mail.abusix.zone", "short", "combined.mail.abusix.zone"},
		{key + ".bl.example.net", key, "bl.example.net"},

		// These names have no key.
		{"zen.dq.spamhaus.net", "", "zen.dq.spamhaus.net"},
		{"dnsbl-1.uceprotect.net", "", "dnsbl-1.uceprotect.net"},
		{key + ".example", "", key + ".example"},
	} {
		gotKey, gotZone := Cut(tt.name)
		if gotKey != tt.wantKey || gotZone != tt.wantZone {
			t.Errorf("Cut(%q) = %q, %q; want %q, %q", tt.name, gotKey, gotZone, tt.wantKey, tt.wantZone)
		}
	}
}
