package allowlist

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

const (
	providerPrefix = "2001:db8:64::/96"
	providerRecord = "ipv4only.arpa. AAAA 2001:db8:64::192.0.0.170"
)

var ipv6OnlyHost = hostWith("127.0.0.1 ::1 fe80::1 2001:db8:25::25")

func TestNAT64PrefixesInAnswer(t *testing.T) {
	for name, tt := range map[string]struct{ addrs, want string }{
		"/32":              {"2001:db8:c000:aa::", "2001:db8::/32"},
		"/40":              {"2001:db8:1c0:0:aa::", "2001:db8:100::/40"},
		"/48":              {"2001:db8:122:c000:0:aa00::", "2001:db8:122::/48"},
		"/56":              {"2001:db8:122:3c0:0:aa::", "2001:db8:122:300::/56"},
		"/64":              {"2001:db8:122:344:c0:0:aa00:0", "2001:db8:122:344::/64"},
		"/96":              {"2001:db8:122:344::192.0.0.170", "2001:db8:122:344::/96"},
		"both addresses":   {"2001:db8::192.0.0.170 2001:db8::192.0.0.171", "2001:db8::/96"},
		"two prefixes":     {"2001:db8:2::192.0.0.171 2001:db8:1::192.0.0.170", "2001:db8:1::/96 2001:db8:2::/96"},
		"octets in prefix": {"2001:db8:c000:aa::192.0.0.170", "2001:db8:c000:aa::/96"},
		"no DNS64":         {"", ""},
		"standard prefix":  {"64:ff9b::192.0.0.170 64:ff9b:1:7::192.0.0.170", ""},
		"search page":      {"2001:db8::80", ""},
		"IPv4-mapped":      {"::ffff:192.0.0.170", ""},
		"link-local":       {"fe80::192.0.0.170", ""},
	} {
		resolver := new(fakeDNS)
		for a := range strings.FieldsSeq(tt.addrs) {
			resolver.records = append(resolver.records, "ipv4only.arpa. AAAA "+a)
		}

		got, isKnown := LookUpNAT64(t.Context(), resolver, ipv6OnlyHost)
		if want := "[" + tt.want + "]"; fmt.Sprint(got) != want || !isKnown {
			t.Errorf("%s: LookUpNAT64() = %v, %t; want %s, true", name, got, isKnown, want)
		}
	}
}

func TestNAT64PrefixesAreLimited(t *testing.T) {
	resolver := new(fakeDNS)
	for i := range 100 {
		resolver.records = append(resolver.records, fmt.Sprintf("ipv4only.arpa. AAAA 2001:db8:%x::192.0.0.170", i))
	}

	if got, _ := LookUpNAT64(t.Context(), resolver, ipv6OnlyHost); len(got) != maxNAT64Prefixes {
		t.Errorf("LookUpNAT64() = %v, want %d prefixes", got, maxNAT64Prefixes)
	}
}

func TestOnlyHostWithoutPublicIPv4HasNAT64Prefix(t *testing.T) {
	resolver := &fakeDNS{records: []string{providerRecord}}
	for ipv4, want := range map[string]bool{
		"172.17.0.1":  true, // a bridge for containers
		"100.64.0.7":  true,
		"192.0.0.4":   true, // CLAT
		"169.254.0.7": true,
		"192.0.2.25":  false,
	} {
		got, _ := LookUpNAT64(t.Context(), resolver, hostWith("2001:db8:25::25 "+ipv4))
		if hasPrefix := len(got) > 0; hasPrefix != want {
			t.Errorf("a host with the address %s has a prefix: %t, want %t", ipv4, hasPrefix, want)
		}
	}
}

func TestNAT64PrefixLastsUntilResolverDeniesIt(t *testing.T) {
	f := newFixture(t, providerRecord)
	changes := 0
	nat64 := NewNAT64(f.dns, f.state, func() { changes++ }, discard)
	restart := func() {
		f.restart()
		nat64 = NewNAT64(f.dns, f.state, func() { changes++ }, discard)
	}
	wantPrefixes := func(when string, want int) {
		t.Helper()
		var status control.Status
		nat64.Status(&status, nil)
		if rules := nat64.Rules(); len(rules) != want || len(status.Notes) != want {
			t.Errorf("%s, the rules are %v and the notes %q, want %d of each", when, rules, status.Notes, want)
		}
	}

	nat64.refresh(t.Context(), ipv6OnlyHost)
	nat64.refresh(t.Context(), ipv6OnlyHost)
	wantPrefixes("after the lookup", 1)

	restart()
	wantPrefixes("after a restart", 1)

	nat64.refresh(t.Context(), hostWith("127.0.0.1 172.17.0.1 fe80::1"))
	wantPrefixes("before the host has its IPv6 address", 1)

	f.dns.down = true
	nat64.refresh(t.Context(), ipv6OnlyHost)
	wantPrefixes("after a timeout", 1)

	*f.dns = fakeDNS{}
	nat64.refresh(t.Context(), ipv6OnlyHost)
	restart()
	wantPrefixes("without DNS64", 0)

	if changes != 2 {
		t.Errorf("onChange was called %d times, want 2", changes)
	}
}

func TestNAT64RuleOverridesOnlyAutomaticBlocks(t *testing.T) {
	now := time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)
	table := block.New(block.Options{Origin: "mx1"})
	client := netip.MustParsePrefix("2001:db8:64::198.51.100.7/128")
	wantDrop := func(when string, want bool) {
		t.Helper()
		if got := table.Decide(client, now).Drop; got != want {
			t.Errorf("%s, the client is blocked: %t, want %t", when, got, want)
		}
	}

	entry := block.Entry{
		Prefix: netip.MustParsePrefix("2001:db8:64::/64"),
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  now.Add(time.Hour),
	}
	_, err := table.Apply(entry, now)
	must(t, err)
	wantDrop("before the discovery", true)

	must(t, table.SetNever(NAT64Rules([]netip.Prefix{netip.MustParsePrefix(providerPrefix)}), now))
	wantDrop("after the discovery", false)

	entry.Prefix = client
	entry.Cause = block.Manual
	_, err = table.Apply(entry, now)
	must(t, err)
	wantDrop("after a manual block", true)
}
