package dnslist

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/lib/resolve"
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
			t.Errorf("QueryName(%s) = %s, want %s", a, got, want)
		}
	}

	if got, want := testAddr(listedTestAddr, ipv6), addr("::ffff:127.0.0.2"); got != want {
		t.Errorf("the IPv6 test entry is %s, want %s", got, want)
	}
}

// FuzzAnswer checks that parseAnswer returns only a bounded number of codes, all in 127/8 and none of them an error
// code.
func FuzzAnswer(f *testing.F) {
	// Each four bytes of the input are the address of one A record.
	f.Add([]byte{127, 0, 0, 2})                     // a listing
	f.Add([]byte{127, 0, 0, 2, 127, 255, 255, 254}) // a listing and an error code
	f.Add([]byte{91, 195, 240, 87})                 // the web server of a parked domain
	list, err := dnsbl.NewList("zen.spamhaus.org")
	if err != nil {
		f.Fatal(err)
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		var ans resolve.Answer
		isFaulty := len(b)/4 > maxCodesPerAnswer
		for i := 0; i+4 <= len(b); i += 4 {
			code := netip.AddrFrom4([4]byte(b[i : i+4]))
			ans.Records = append(ans.Records, &dns.A{A: code.AsSlice()})

			_, _, isErrorCode := list.ErrorCode(code)
			if isErrorCode || !code.IsLoopback() {
				isFaulty = true
			}
		}

		got := parseAnswer(&list, ans)
		if isFaulty != (got.reason != "") {
			t.Fatalf("answer %v has the reason %q, want a reason: %t", b, got.reason, isFaulty)
		}
		if isFaulty && len(got.codes) > 0 {
			t.Fatalf("faulty answer %v has the codes %v, want none", b, got.codes)
		}
		if len(got.codes) > maxCodesPerAnswer {
			t.Fatalf("answer %v has %d codes, want at most %d", b, len(got.codes), maxCodesPerAnswer)
		}
		if want := len(ans.Records) == 0; got.unlisted != want {
			t.Fatalf("answer %v: unlisted = %t, want %t", b, got.unlisted, want)
		}
	})
}
