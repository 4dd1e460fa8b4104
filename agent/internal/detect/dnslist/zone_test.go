package dnslist

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

func addr(s string) netip.Addr { return netip.MustParseAddr(s) }

func TestQueryNameReversesAddress(t *testing.T) {
	for a, want := range map[string]string{
		"192.0.2.10":  "10.2.0.192.bl.example.net.",
		"2001:db8::1": "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.bl.example.net.",
		// RFC 5782 section 5 distinguishes the IPv6 test entry from 127.0.0.2.
		"::ffff:127.0.0.2": "2.0.0.0.0.0.f.7.f.f.f.f." + strings.Repeat("0.", 20) + "bl.example.net.",
	} {
		if got := dnsbl.QueryName(addr(a), "bl.example.net"); got != want {
			t.Errorf("%s: %s", a, got)
		}
	}
	if m := toMappedIPv6(listedTestAddr); m.Is4() || m.String() != "::ffff:127.0.0.2" {
		t.Errorf("%s", m)
	}
}

// FuzzAnswer checks that parseAnswer returns only a bounded number of codes, all in 127/8 and none of them an error
// code.
func FuzzAnswer(f *testing.F) {
	f.Add([]byte{127, 0, 0, 2})
	f.Add([]byte{127, 0, 0, 2, 127, 255, 255, 254})
	f.Add([]byte{91, 195, 240, 87})
	l, err := dnsbl.NewList("zen.spamhaus.org")
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var ans resolve.Answer
		spoiled := len(b)/4 > maxCodesPerAnswer
		for i := 0; i+4 <= len(b); i += 4 {
			ans.Records = append(ans.Records, &dns.A{A: append([]byte(nil), b[i:i+4]...)})
			a := netip.AddrFrom4([4]byte(b[i : i+4]))
			_, _, bad := l.ErrorCode(a)
			spoiled = spoiled || b[i] != 127 || bad
		}
		o := parseAnswer(&l, ans)
		if spoiled != (o.reason != "") || spoiled && len(o.codes) > 0 || len(o.codes) > maxCodesPerAnswer || o.unlisted != (len(ans.Records) == 0) {
			t.Fatalf("%v: %+v", b, o)
		}
	})
}
