package reputation

import (
	"context"
	"net/netip"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// fakeRecords is a resolver whose records are keyed by "NAME TYPE". Names that begin with "silent." time out.
type fakeRecords map[string][]string

func (r fakeRecords) Lookup(_ context.Context, name string, qtype uint16) (a resolve.Answer, err error) {
	if strings.HasPrefix(name, "silent.") {
		return a, &resolve.Error{Kind: resolve.Timeout}
	}

	for _, data := range r[name+" "+dns.TypeToString[qtype]] {
		rr, err := dns.NewRR(name + " 60 IN " + dns.TypeToString[qtype] + " " + data)
		if err != nil {
			return a, err
		}
		a.Records = append(a.Records, rr)
	}
	a.NXDomain = len(a.Records) == 0
	return a, nil
}

func (r fakeRecords) FCrDNS(context.Context, netip.Addr) resolve.Names { return resolve.Names{} }

// The cases cover the SPF mechanisms and the lookup limits of RFC 7208, section 4.6.4.
func TestCheckSPFEvaluatesMechanismsAndLimits(t *testing.T) {
	records := fakeRecords{
		"ip.test. TXT":              {`"v=spf1 ip4:198.51.100.0/27 ip6:2001:db8:25::/48 -all"`},
		"a.test. TXT":               {`"v=spf1 a -all"`},
		"a.test. A":                 {"198.51.100.25"},
		"a.test. AAAA":              {"2001:db8:25::1"},
		"mx.test. TXT":              {`"v=spf1 mx/24 ~all"`},
		"mx.test. MX":               {"10 a.test."},
		"exists.test. TXT":          {`"v=spf1 exists:%{ir}.yes.test -all"`},
		"25.100.51.198.yes.test. A": {"127.0.0.2"},
		"include.test. TXT":         {`"v=spf1 include:ip.test ?all"`},
		"redirect.test. TXT":        {`"v=spf1 redirect=ip.test"`},

		// These domains have two records, three void lookups, a loop, eleven lookups, and a lookup that times out.
		"two.test. TXT":     {`"v=spf1 -all"`, `"v=spf1 +all"`},
		"voids.test. TXT":   {`"v=spf1 a:x1.test a:x2.test a:x3.test ip4:198.51.100.25 -all"`},
		"circle.test. TXT":  {`"v=spf1 include:circle.test -all"`},
		"eleven.test. TXT":  {`"v=spf1` + strings.Repeat(" include:nobody.test", 11) + ` ip4:198.51.100.25 -all"`},
		"nobody.test. TXT":  {`"v=spf1 -all"`},
		"waiting.test. TXT": {`"v=spf1 include:silent.test -all"`},
	}
	addrs := []string{"198.51.100.25", "2001:db8:25::1", "198.51.100.77"}

	// The results are in the order of addrs.
	for domain, wantByAddr := range map[string][]string{
		"ip.test":       {"pass", "pass", "fail"},
		"a.test":        {"pass", "pass", "fail"},
		"mx.test":       {"pass", "pass", "pass"},
		"exists.test":   {"pass", "fail", "fail"},
		"include.test":  {"pass", "pass", "neutral"},
		"redirect.test": {"pass", "pass", "fail"},
		"none.test":     {"none", "none", "none"},
		"two.test":      {"permerror", "permerror", "permerror"},
		"voids.test":    {"permerror", "permerror", "permerror"},
		"circle.test":   {"permerror", "permerror", "permerror"},
		"eleven.test":   {"permerror", "permerror", "permerror"},
		"waiting.test":  {"temperror", "temperror", "temperror"},
	} {
		for i, addr := range addrs {
			got, why := CheckSPF(t.Context(), records, netip.MustParseAddr(addr), domain)
			if got != wantByAddr[i] {
				t.Errorf("CheckSPF(%s, %s) = %s, want %s", addr, domain, got, wantByAddr[i])
			}
			if strings.HasSuffix(got, "error") != (why != "") {
				t.Errorf("CheckSPF(%s, %s) = %s, %q, want a reason exactly for an error", addr, domain, got, why)
			}
		}
	}
}
