package allowlist

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
)

var (
	hostAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("10.0.0.1")}
	peerRules = []block.Never{
		PeerRule(netip.MustParseAddr("192.0.2.2"), "mx2"),
		PeerRule(netip.MustParseAddr("10.0.0.3"), "mx3"),
	}
)

const ownMX = "example.org. MX 10 a.example.org.; a.example.org. A 192.0.2.1"

func TestWhichDomainsAreDirect(t *testing.T) {
	const secondMX = ownMX + "; example.org. MX 20 "
	for name, tt := range map[string]struct{ records, wantReason string }{
		"this host":          {ownMX, ""},
		"peer":               {secondMX + "b.example.; b.example. A 192.0.2.2; b.example. AAAA 2001:db8::2", ""},
		"peer by its name":   {secondMX + "mx3.example.org.; mx3.example.org. A 192.0.2.3", ""},
		"filter":             {secondMX + "mx3.filter.example.; mx3.filter.example. A 192.0.2.9", "192.0.2.9"},
		"peer has moved":     {secondMX + "mx2.example.org.; mx2.example.org. A 192.0.2.9", "192.0.2.9"},
		"peer and other":     {secondMX + "b.example.; b.example. A 192.0.2.2; b.example. A 192.0.2.9", "192.0.2.9"},
		"other IPv6 address": {ownMX + "; a.example.org. AAAA 2001:db8::9", "2001:db8::9"},
		"no address":         {secondMX + "b.example.", "no public address"},
		"split horizon":      {"example.org. MX 10 a.example.org.; a.example.org. A 10.0.0.1", "private address"},
		"implicit MX":        {"example.org. A 192.0.2.1", "no MX record"},
		"null MX":            {"example.org. MX 0 .", "null MX"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, strings.Split(tt.records, "; ")...)
			_, answers, _ := LookUpMXs(t.Context(), f.dns, []string{"example.org"}, nil)

			direct, reasons := answers.direct(hostAddrs, peerRules)
			wantDirect := tt.wantReason == ""
			if (len(direct) == 1) != wantDirect || !strings.Contains(strings.Join(reasons, ""), tt.wantReason) {
				t.Errorf("direct = %q, %q; want the reason %q", direct, reasons, tt.wantReason)
			}
		})
	}
}

func TestAddressesOfHostBehindNAT(t *testing.T) {
	parse := func(text string) (list []netip.Addr) {
		for word := range strings.FieldsSeq(text) {
			list = append(list, netip.MustParseAddr(word))
		}
		return list
	}
	for _, tt := range []struct {
		addrs, own string
		want       bool
	}{
		{"192.0.2.1", "127.0.0.1 10.0.0.1 fe80::1", true},
		{"192.0.2.1 2001:db8::1", "10.0.0.1 2001:db8::1", true},
		{"192.0.2.1", "10.0.0.1 2001:db8::1", false},
		{"192.0.2.1", "10.0.0.1 192.0.2.2", false},
		{"192.0.2.1 192.0.2.2", "10.0.0.1", false},
		{"192.0.2.1 2001:db8::1", "2001:db8::1", false},
		{"10.0.0.2", "10.0.0.1", false},
		{"192.0.2.1", "", false},
	} {
		if got := mayBeTranslated(parse(tt.addrs), parse(tt.own)); got != tt.want {
			t.Errorf("mayBeTranslated(%s; %s) = %t", tt.addrs, tt.own, got)
		}
	}
}

func TestOldAnswerMakesNoDomainDirect(t *testing.T) {
	f := newFixture(t, strings.Split(ownMX, "; ")...)
	var mxs *OwnMXs
	var direct []string
	onChange := func() { direct, _ = mxs.Answers().direct(hostAddrs, nil) }
	mxs = NewOwnMXs([]string{"example.org"}, nil, f.dns, f.state, onChange, discard)

	for _, isDown := range []bool{false, true, false} {
		f.dns.down = isDown
		mxs.Refresh(t.Context())
		if (len(direct) == 0) != isDown {
			t.Errorf("DNS is down: %t, and the direct domains are %q", isDown, direct)
		}
	}
}
