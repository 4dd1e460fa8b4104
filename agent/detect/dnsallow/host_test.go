package dnsallow

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/lib/resolve"
)

// dynamicZone is a resolver whose records can be replaced and whose lookups can be made to fail by query type. Its
// answers have a TTL of five minutes.
type dynamicZone struct {
	mu           sync.Mutex
	zone         fakeZone
	failingTypes []uint16
	queries      int
}

// setRecords replaces the zone, and makes queries of the types in fails return SERVFAIL.
func (z *dynamicZone) setRecords(t *testing.T, text string, fails ...uint16) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.zone = newZone(t, text)
	z.failingTypes = fails
}

func (z *dynamicZone) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	z.mu.Lock()
	defer z.mu.Unlock()
	z.queries++
	if slices.Contains(z.failingTypes, qtype) {
		return resolve.Answer{}, &resolve.Error{Kind: resolve.ServFail, Name: name, Type: qtype}
	}

	a, err := z.zone.Lookup(ctx, name, qtype)
	a.TTL = 5 * time.Minute
	return a, err
}

// TestHostRuleFollowsAddressChanges covers a host whose address changes, whose lookups then fail, and whose name is
// finally deleted.
func TestHostRuleFollowsAddressChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		zone := &dynamicZone{}
		zone.setRecords(t, "home.test. 300 A 192.0.2.7\nhome.test. 300 AAAA 2001:db8:7:1:2:3:4:5")
		opts := Options{Senders: parseRules(t, "host:home.test"), Resolver: zone, Log: slog.New(slog.DiscardHandler)}
		s := New(opts)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Run(ctx)

		checkAfter := func(d time.Duration, what, want string) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			if got := strings.ReplaceAll(formatRanges(s), "=host:home.test", ""); got != want {
				t.Errorf("%s: ranges = %q, want %q", what, got, want)
			}
		}

		checkAfter(time.Second, "at once", "192.0.2.7/32 2001:db8:7:1::/64")

		// The addresses change.
		zone.setRecords(t, "home.test. 300 A 192.0.2.8\nhome.test. 300 AAAA 2001:db8:8::1")
		checkAfter(4*time.Minute, "before the TTL expires", "192.0.2.7/32 2001:db8:7:1::/64")
		checkAfter(time.Minute, "after the TTL expires", "192.0.2.8/32 2001:db8:8::/64")
		if _, ok := s.Covers(netip.MustParseAddr("2001:db8:8::99")); !ok {
			t.Error("another address in the host's /64 is not covered, although a block would apply to the whole /64")
		}
		if _, ok := s.Covers(netip.MustParseAddr("192.0.2.7")); ok {
			t.Error("the host's old address is still covered")
		}

		// A failed lookup keeps the previous addresses of its type.
		const last = "home.test. 300 A 192.0.2.9"
		zone.setRecords(t, last, dns.TypeAAAA)
		checkAfter(5*time.Minute, "the AAAA lookup fails", "192.0.2.9/32 2001:db8:8::/64")
		zone.setRecords(t, last, dns.TypeA, dns.TypeAAAA)
		checkAfter(48*time.Hour, "all lookups fail", "192.0.2.9/32 2001:db8:8::/64")
		if st := s.Status()[0]; !strings.Contains(st.Error, "SERVFAIL") {
			t.Errorf("status error = %q, want it to mention SERVFAIL", st.Error)
		}

		zone.setRecords(t, last)
		checkAfter(time.Hour, "lookups recover", "192.0.2.9/32")

		// The name is deleted. Its address is removed only when that has lasted for a while.
		saved, _ := s.Save()
		zone.setRecords(t, "")
		checkAfter(55*time.Minute, "the name is gone", "192.0.2.9/32")
		checkAfter(75*time.Minute, "the change persists", "")

		opts.Saved = saved
		checkRanges(t, "after a restart", New(opts), "192.0.2.9/32=host:home.test")
	})
}

// The owner of an allowlisted name cannot allow many addresses, or addresses that no host can have.
func TestHostRuleLimitsAddressesAndQueries(t *testing.T) {
	var many strings.Builder
	for i := range maxHostAddrs + 1 {
		fmt.Fprintf(&many, "many.test. 0 A 198.51.100.%d\n", i)
	}
	resolver := &dynamicZone{zone: newZone(t, many.String()+`
odd.test. 0 A 0.0.0.0
odd.test. 0 A 127.0.0.1
odd.test. 0 A 224.0.0.1
odd.test. 0 A 255.255.255.255
odd.test. 0 A 169.254.1.1
odd.test. 0 AAAA ::
odd.test. 0 AAAA ::1
odd.test. 0 AAAA fe80::1
odd.test. 0 AAAA ::ffff:198.51.100.7
`)}

	for name, want := range map[string]string{
		"many.test": "more than 16",
		"odd.test":  "no IP address",
		"none.test": "no IP address",
	} {
		got, err := ExpandRule(t.Context(), resolver, parseRules(t, "host:"+name)[0])
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ExpandRule(host:%s) returned error %v, want %q", name, err, want)
		}
		if len(got.Ranges) > 0 {
			t.Errorf("ExpandRule(host:%s) = %v, want no ranges", name, got.Ranges)
		}
		if resolve.Temporary(err) {
			t.Errorf("%s: got a temporary error, want a permanent one", name)
		}
	}

	// Nor can the owner make the agent query continuously.
	synctest.Test(t, func(t *testing.T) {
		resolver := &zeroTTLResolver{}
		s := New(Options{Senders: parseRules(t, "host:a.test"), Resolver: resolver, Log: slog.New(slog.DiscardHandler)})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Run(ctx)

		time.Sleep(time.Hour)
		synctest.Wait()
		const lookupsPerHour = 1 + int(time.Hour/minHostLookupInterval)
		if limit := 2 * lookupsPerHour; resolver.queries > limit { // A and AAAA
			t.Errorf("a TTL of 0 caused %d queries in an hour, want at most %d", resolver.queries, limit)
		}
	})
}

// zeroTTLResolver returns a different address for each query, with a TTL of zero.
type zeroTTLResolver struct{ queries int }

func (r *zeroTTLResolver) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	r.queries++
	if qtype != dns.TypeA {
		return resolve.Answer{NoData: true}, nil
	}
	rr, err := dns.NewRR(fmt.Sprintf("%s 0 A 198.51.100.%d", name, r.queries%200+1))
	return resolve.Answer{Records: []dns.RR{rr}}, err
}

func TestSetRulesKeepsStateOfUnchangedRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		zone := &dynamicZone{zone: newZone(t, `
a.test. 300 TXT "v=spf1 ip4:192.0.2.0/24 -all"
b.test. 300 TXT "v=spf1 ip4:198.51.100.0/24 -all"
`)}

		var changes atomic.Int32
		s := New(Options{Resolver: zone, OnChange: func() { changes.Add(1) }, Log: slog.New(slog.DiscardHandler)})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Run(ctx)
		synctest.Wait()

		setRules := func(rules ...string) {
			t.Helper()
			changesBefore := changes.Load()
			s.SetRules(parseRules(t, rules...))
			synctest.Wait()

			if changes.Load() == changesBefore {
				t.Errorf("SetRules(%s) did not call OnChange", rules)
			}
		}

		setRules("spf:a.test", "domain:c.test")
		checkRanges(t, "of the first rules", s, "192.0.2.0/24=spf:a.test")
		client := netip.MustParseAddr("203.0.113.7")
		if rule, _ := s.ObserveNames(client, verified("mx.c.test.")); rule != "domain:c.test" {
			t.Errorf("matched rule %q, want domain:c.test", rule)
		}

		// A rule is added, twice. Only its record is queried, and the verified client stays.
		queriesBefore := zone.queries
		setRules("spf:a.test", "spf:b.test", "domain:c.test", "spf:b.test")
		checkRanges(t, "after a rule was added", s,
			"192.0.2.0/24=spf:a.test 198.51.100.0/24=spf:b.test 203.0.113.7/32=domain:c.test")
		if n := zone.queries - queriesBefore; n != 1 {
			t.Errorf("%d queries for one new rule, want 1", n)
		}

		setRules("spf:b.test")
		checkRanges(t, "after two rules were removed", s, "198.51.100.0/24=spf:b.test")
		if _, ok := s.Covers(client); ok {
			t.Error("a host is still allowed by a removed domain: rule")
		}

		setRules()
		checkRanges(t, "without rules", s, "")
	})
}
