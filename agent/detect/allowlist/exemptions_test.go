package allowlist

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/mxshield/mxshield/agent/config"
)

func TestOwnMXsKeepAddressesWhenPostconfFails(t *testing.T) {
	const want = "198.51.100.25/32 MX of example.org"
	f := newFixture(t, "example.org. MX 10 backup.example.org.", "backup.example.org. A 198.51.100.25")
	f.installPostconf("echo example.org")
	mxs := NewOwnMXs(nil, nil, f.dns, f.state, func() {}, discard)
	mxs.Refresh(t.Context())
	checkRules(t, "while postconf works", mxs.Rules(), want)

	f.installPostconf("exit 1")
	if mxs.Refresh(t.Context()) {
		t.Error("Refresh() without postconf = true, want false")
	}
	checkRules(t, "after postconf has failed", mxs.Rules(), want)
}

// Many hosts use their own address or their gateway as the resolver. Its network must stay protected all the same.
func TestOwnAddressStaysOwnIfItIsTheResolver(t *testing.T) {
	const includePrivate = false
	list, _ := BaseRules(nil, TrustedHosts{}, nil, includePrivate)
	want := OwnAddrs(list)
	if len(want) == 0 {
		t.Skip("this host has no address")
	}

	allow := []config.Allow{{Prefix: netip.PrefixFrom(want[0], want[0].BitLen())}}
	resolvers := []netip.AddrPort{netip.AddrPortFrom(want[0], 53)}
	list, _ = BaseRules(allow, TrustedHosts{}, resolvers, includePrivate)
	if got := OwnAddrs(list); !slices.Contains(got, want[0]) {
		t.Errorf("own addresses = %v, want them to include the resolver %s", got, want[0])
	}
}
