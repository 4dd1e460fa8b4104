package allowlist

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
)

var (
	thisHost  = hostWith("192.0.2.1 10.0.0.1")
	peerRules = []block.Never{
		PeerRule(netip.MustParseAddr("192.0.2.2"), "mx2"),
		PeerRule(netip.MustParseAddr("10.0.0.3"), "mx3"),
	}
)

// hostWith returns a host with the given addresses, which are separated by spaces.
func hostWith(addrs string, names ...string) Host {
	h := Host{Names: names}
	for word := range strings.FieldsSeq(addrs) {
		h.Addrs = append(h.Addrs, netip.MustParseAddr(word))
	}
	return h
}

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

			direct, reasons := answers.Direct(thisHost, peerRules)
			wantDirect := tt.wantReason == ""
			if (len(direct) == 1) != wantDirect || !strings.Contains(strings.Join(reasons, ""), tt.wantReason) {
				t.Errorf("direct = %q, %q; want the reason %q", direct, reasons, tt.wantReason)
			}
		})
	}
}

func TestDirectDomainsBehindNAT(t *testing.T) {
	const (
		name     = "a.example.org"
		private  = "127.0.0.1 10.0.0.1 fe80::1"
		withIPv6 = ownMX + "; a.example.org. AAAA 2001:db8::1"
		internal = "example.org. MX 10 a.example.org.; a.example.org. A 10.0.0.2"
		filter   = "example.org. MX 10 a.filter.example.; a.filter.example. A 192.0.2.9"
	)
	for _, tt := range []struct {
		name, records string
		self          Host
		want          bool
	}{
		{"full host name", ownMX, hostWith(private, name), true},
		{"short host name", ownMX, hostWith(private, "A"), true},
		{"name in the cluster", ownMX, hostWith(private, "ip-10-0-0-1", "a"), true},
		{"shared address space", ownMX, hostWith("100.64.0.1", name), true},
		{"same IPv6 address", withIPv6, hostWith(private+" 2001:db8::1", name), true},

		{"other name", ownMX, hostWith(private, "b.example.org"), false},
		{"no name", ownMX, hostWith(private), false},
		{"no address", ownMX, hostWith("", name), false},
		{"filter with the same short name", filter, hostWith(private, "a"), false},
		{"filter as a second MX", ownMX + "; " + filter, hostWith(private, name), false},
		{"unpublished IPv6 address", ownMX, hostWith(private+" 2001:db8::1", name), false},
		{"unpublished IPv4 address", ownMX, hostWith(private+" 192.0.2.2", name), false},
		{"IPv6 address of another host", withIPv6, hostWith(private, name), false},
		{"no IPv4 address", withIPv6, hostWith("2001:db8::1", name), false},
		{"two IPv4 addresses", ownMX + "; a.example.org. A 192.0.2.2", hostWith(private, name), false},
		{"split horizon", internal, hostWith(private, name), false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t, strings.Split(tt.records, "; ")...)
			_, answers, _ := LookUpMXs(t.Context(), f.dns, []string{"example.org"}, nil)

			direct, reasons := answers.Direct(tt.self, nil)
			if got := len(direct) == 1; got != tt.want {
				t.Errorf("the domain is direct: %t, want %t; reasons: %q", got, tt.want, reasons)
			}
		})
	}
}

func TestThisHostHasItsNameInTheCluster(t *testing.T) {
	names := ThisHost(&config.Cluster{Name: "mx7"}).Names
	if len(names) != 2 || names[1] != "mx7" {
		t.Errorf("Names = %q, want the host name and mx7", names)
	}
}

func TestOldAnswerMakesNoDomainDirect(t *testing.T) {
	f := newFixture(t, strings.Split(ownMX, "; ")...)
	var mxs *OwnMXs
	var direct []string
	onChange := func() { direct, _ = mxs.Answers().Direct(thisHost, nil) }
	mxs = NewOwnMXs([]string{"example.org"}, nil, f.dns, f.state, onChange, discard)

	for _, isDown := range []bool{false, true, false} {
		f.dns.down = isDown
		mxs.Refresh(t.Context())
		if (len(direct) == 0) != isDown {
			t.Errorf("DNS is down: %t, and the direct domains are %q", isDown, direct)
		}
	}
}
