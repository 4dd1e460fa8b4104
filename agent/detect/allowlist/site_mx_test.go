package allowlist

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
)

// newSiteMXs returns the OwnMXs of a host whose Postfix has the given HELO name, and names no domain.
func (f *fixture) newSiteMXs(helo string, configured ...string) *OwnMXs {
	postfix := &mtaconf.Snapshot{Params: map[string]string{"smtp_helo_name": helo}}
	locate := func() mtaconf.DiscoverOptions { return mtaconf.DiscoverOptions{Container: postfix} }
	return NewOwnMXs(configured, locate, f.dns, f.state, func() {}, discard)
}

func checkSiteAddrs(t *testing.T, when string, mxs *OwnMXs, want string, nodes ...string) {
	t.Helper()
	if _, addrs := mxs.DomainsAndAddrs(nodes...); fmt.Sprint(addrs) != want {
		t.Errorf("%s: the site has the addresses %s, want %s", when, addrs, want)
	}
}

// Unless it is among the nodes, no interface has the address of the MX, as behind NAT.
func TestNameDecidesWhetherMXBelongsToSite(t *testing.T) {
	hostName, err := os.Hostname()
	must(t, err)

	for _, tt := range []struct {
		name, mx, helo string
		domains, nodes []string
		isOwn          bool
	}{
		{name: "provider", mx: "mx.filter.example"},
		{name: "similar domain", mx: "mx.notcustomer.example"},
		{name: "in the domain", mx: "mx.customer.example", isOwn: true},
		{name: "in another local domain", mx: "mx.hoster.example", domains: []string{"hoster.example"}, isOwn: true},
		{name: "configured name", mx: "mx.hoster.example", domains: []string{"mx.hoster.example"}, isOwn: true},
		{name: "host name", mx: hostName, isOwn: true},
		{name: "HELO name", mx: "mx.hoster.example", helo: "MX.hoster.example", isOwn: true},
		{name: "filter of the hosting company", mx: "mx.hoster.example", helo: "vps7.hoster.example"},
		{name: "peer", mx: "mx2.hoster.example", nodes: []string{"mx2.hoster.example"}, isOwn: true},
		{name: "address of a node", mx: "mx.hoster.example", nodes: []string{"srv1", "45.9.50.25"}, isOwn: true},
		{name: "provider with a peer's short name", mx: "mx2.filter.example", nodes: []string{"mx2"}},
	} {
		f := newFixture(t, "customer.example. MX 10 "+tt.mx+".", strings.ToLower(tt.mx)+". A 45.9.50.25")
		mxs := f.newSiteMXs(tt.helo, tt.domains...)
		mxs.Learn("customer.example", time.Now())
		mxs.Refresh(t.Context())

		want := "[]"
		if tt.isOwn {
			want = "[45.9.50.25]"
		}
		checkSiteAddrs(t, tt.name, mxs, want, tt.nodes...)
		if len(mxs.Rules()) != 1 {
			t.Errorf("%s: got the rules %v, want an exemption for the MX", tt.name, mxs.Rules())
		}
	}
}

// The name counts even if the transports may send another one, which is so here because there is no config file.
func TestPrimaryHostnameOfEximBelongsToSite(t *testing.T) {
	f := newFixture(t, "customer.example. MX 10 mx.hoster.example.", "mx.hoster.example. A 45.9.50.25")
	exim := logtest.FakeCommand(t, "echo primary_hostname = mx.hoster.example")
	locate := func() mtaconf.DiscoverOptions { return mtaconf.DiscoverOptions{Root: f.dir, Exim: []string{exim}} }

	mxs := NewOwnMXs([]string{"customer.example"}, locate, f.dns, f.state, func() {}, discard)
	mxs.Refresh(t.Context())
	checkSiteAddrs(t, "with Exim", mxs, "[45.9.50.25]")
}

func TestSecondMXInSameParentDomainBelongsToSite(t *testing.T) {
	for _, tt := range []struct {
		name, first, second, node string
		want                      string
	}{
		{"name of a node", "mx1.hoster.example", "mx2.hoster.example", "mx1.hoster.example", "[45.9.50.25 45.9.50.26]"},
		{"address of a node", "mx1.hoster.example", "mx2.hoster.example", "45.9.50.25", "[45.9.50.25 45.9.50.26]"},
		{"backup service", "mx1.hoster.example", "mx2.backup.example", "mx1.hoster.example", "[45.9.50.25]"},
		{"top-level domain", "hoster.example", "backup.example", "hoster.example", "[45.9.50.25]"},
		{"only a provider", "mx1.hoster.example", "mx2.hoster.example", "vps7.hoster.example", "[]"},
	} {
		f := newFixture(t,
			"customer.example. MX 10 "+tt.first+".",
			"customer.example. MX 20 "+tt.second+".",
			tt.first+". A 45.9.50.25",
			tt.second+". A 45.9.50.26",
		)
		mxs := f.newSiteMXs("", "customer.example")
		mxs.Refresh(t.Context())
		checkSiteAddrs(t, tt.name, mxs, tt.want, tt.node)
	}
}

func TestProviderIsKnownAfterRestartAndFailedLookup(t *testing.T) {
	f := newFixture(t,
		"ours.example. MX 10 mx.ours.example.",
		"ours.example. MX 20 mx.filter.example.",
		"customer.example. MX 10 alias.hoster.example.",
		"mx.ours.example. A 45.9.50.25",
		"alias.hoster.example. A 45.9.50.25",
		"mx.filter.example. A 45.9.50.26",
	)
	const want = "[45.9.50.25]"
	mxs := f.newSiteMXs("", "ours.example", "customer.example")
	mxs.Refresh(t.Context())
	checkSiteAddrs(t, "after a refresh", mxs, want)

	f.restart()
	mxs = f.newSiteMXs("", "ours.example", "customer.example")
	checkSiteAddrs(t, "after a restart", mxs, want)

	for _, name := range []string{"ours.example", "mx.ours.example", "mx.filter.example"} {
		mxs.resolver = failingDNS{f.dns, name}
		if mxs.Refresh(t.Context()) {
			t.Fatalf("the refresh is complete although the lookup of %s fails", name)
		}
		checkSiteAddrs(t, "without an answer for "+name, mxs, want)
	}

	// The address stays the same, but the site now runs that host.
	mxs.resolver = f.dns
	f.dns.records = append(f.dns.records, "customer.example. MX 20 mx2.ours.example.", "mx2.ours.example. A 45.9.50.26")
	mxs.Refresh(t.Context())
	checkSiteAddrs(t, "after a change of the name", mxs, "[45.9.50.25 45.9.50.26]")
}

// failingDNS fails the lookups of one name.
type failingDNS struct {
	Resolver
	name string
}

func (r failingDNS) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	if resolve.NormalizeName(name) == r.name {
		return resolve.Answer{}, errors.New("timeout")
	}
	return r.Resolver.Lookup(ctx, name, qtype)
}

// The state of release 0.14.0 has the addresses, but not their names.
func TestAddressWithoutNameBelongsToSiteUntilRefresh(t *testing.T) {
	for _, names := range []string{"", "{damaged"} {
		f := newFixture(t, "customer.example. MX 10 mx.filter.example.", "mx.filter.example. A 45.9.50.26")
		f.state.Put(ownMXKey, []byte(`{"customer.example": ["45.9.50.26"]}`))
		f.state.Put(ownMXNamesKey, []byte(names))
		f.restart()

		mxs := f.newSiteMXs("", "customer.example")
		checkSiteAddrs(t, "before the refresh", mxs, "[45.9.50.26]")
		mxs.Refresh(t.Context())
		checkSiteAddrs(t, "after the refresh", mxs, "[]")
	}
}

// A provider may give the stub of systemd-resolved and its upstream server different addresses.
func TestProviderIsRecognizedInBothViewsOfDNS(t *testing.T) {
	stub, upstream, r := serveResolved(t)
	stub.Set("customer.example.", "MX", "10 mx.filter.example.")
	stub.Set("mx.filter.example.", "A", "45.9.50.25")
	upstream.Set("customer.example.", "MX", "10 mx.filter.example.")
	upstream.Set("mx.filter.example.", "A", "45.9.50.26")

	mxs := newFixture(t).newSiteMXs("", "customer.example")
	mxs.resolver = r
	mxs.Refresh(t.Context())

	checkSiteAddrs(t, "after a refresh", mxs, "[]")
	if len(mxs.Rules()) != 2 {
		t.Errorf("got the rules %v, want an exemption for both addresses", mxs.Rules())
	}
}
