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

	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
)

// moving is a zone whose answers hold for a minute, and in which types can fail.
type moving struct {
	mu    sync.Mutex
	zone  zone
	fails []uint16
	asked int
}

func (m *moving) now(t *testing.T, text string, fails ...uint16) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.zone, m.fails = newZone(t, text), fails
}

func (m *moving) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.asked++; slices.Contains(m.fails, qtype) {
		return resolve.Answer{}, &resolve.Error{Kind: resolve.ServFail, Name: name, Type: qtype}
	}
	a, err := m.zone.Lookup(ctx, name, qtype)
	a.TTL = 5 * time.Minute
	return a, err
}

// TestHost follows a host that moves, whose DNS fails, and whose name is given up in the end.
func TestHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &moving{}
		m.now(t, "home.test. 300 A 192.0.2.7\nhome.test. 300 AAAA 2001:db8:7:1:2:3:4:5")
		o := Options{Senders: list(t, "host:home.test"), Resolver: m, Log: slog.New(slog.DiscardHandler)}
		s := New(o)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Run(ctx)
		after := func(d time.Duration, what, want string) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			if got := strings.ReplaceAll(prefixes(s), "=host:home.test", ""); got != want {
				t.Errorf("%s: %q, want %q", what, got, want)
			}
		}
		after(time.Second, "at once", "192.0.2.7/32 2001:db8:7:1::/64")
		m.now(t, "home.test. 300 A 192.0.2.8\nhome.test. 300 AAAA 2001:db8:8::1")
		after(4*time.Minute, "before the TTL is over", "192.0.2.7/32 2001:db8:7:1::/64")
		after(time.Minute, "it has moved", "192.0.2.8/32 2001:db8:8::/64")
		if _, ok := s.Covers(netip.MustParseAddr("2001:db8:8::99")); !ok {
			t.Error("another address of its /64 is not covered, and a block closes the /64")
		}
		if _, ok := s.Covers(netip.MustParseAddr("192.0.2.7")); ok {
			t.Error("its old address is still covered")
		}
		const last = "home.test. 300 A 192.0.2.9"
		m.now(t, last, dns.TypeAAAA)
		after(5*time.Minute, "half of the DNS fails", "192.0.2.9/32 2001:db8:8::/64")
		m.now(t, last, dns.TypeA, dns.TypeAAAA)
		after(48*time.Hour, "all of it fails", "192.0.2.9/32 2001:db8:8::/64")
		if st := s.Status()[0]; !strings.Contains(st.Error, "SERVFAIL") {
			t.Errorf("status says %q", st.Error)
		}
		m.now(t, last)
		after(time.Hour, "it works again", "192.0.2.9/32")

		saved, _ := s.Save()
		m.now(t, "")
		after(55*time.Minute, "the name is gone", "192.0.2.9/32")
		after(75*time.Minute, "it stays so", "")
		o.Saved = saved
		if got := prefixes(New(o)); got != "192.0.2.9/32=host:home.test" {
			t.Errorf("after a restart: %q", got)
		}
	})
}

// TestHostileHost: whoever owns an allowed name cannot allow half of the internet by it, nor have the agent ask all the time.
func TestHostileHost(t *testing.T) {
	var many strings.Builder
	for i := range 17 {
		fmt.Fprintf(&many, "many.test. 0 A 198.51.100.%d\n", i)
	}
	m := &moving{zone: newZone(t, many.String()+`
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
	for name, want := range map[string]string{"many.test": "more than 16", "odd.test": "no address", "none.test": "no address"} {
		got, err := Look(t.Context(), m, list(t, "host:"+name)[0])
		if err == nil || !strings.Contains(err.Error(), want) || len(got.Ranges) > 0 {
			t.Errorf("%s: %v, %v", name, got.Ranges, err)
		}
		if resolve.Temporary(err) {
			t.Errorf("%s: it is asked for as if the DNS had failed", name)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		m := &impatient{}
		s := New(Options{Senders: list(t, "host:a.test"), Resolver: m, Log: slog.New(slog.DiscardHandler)})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Run(ctx)
		time.Sleep(time.Hour)
		synctest.Wait()
		if m.asked > 2*61 {
			t.Errorf("a TTL of 0 had the agent ask %d times in an hour", m.asked)
		}
	})
}

// impatient has a TTL of zero and another address each time.
type impatient struct{ asked int }

func (m *impatient) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	m.asked++
	if qtype != dns.TypeA {
		return resolve.Answer{NoData: true}, nil
	}
	rr, err := dns.NewRR(fmt.Sprintf("%s 0 A 198.51.100.%d", name, m.asked%200+1))
	return resolve.Answer{Records: []dns.RR{rr}}, err
}

// TestUse: rules come and go while the agent runs; what is known of the others stays.
func TestUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &moving{zone: newZone(t, `
a.test. 300 TXT "v=spf1 ip4:192.0.2.0/24 -all"
b.test. 300 TXT "v=spf1 ip4:198.51.100.0/24 -all"
`)}
		var changes atomic.Int32
		s := New(Options{Resolver: m, Changed: func() { changes.Add(1) }, Log: slog.New(slog.DiscardHandler)})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.Run(ctx)
		synctest.Wait()
		use := func(want string, rules ...string) {
			t.Helper()
			was := changes.Load()
			s.Use(list(t, rules...))
			synctest.Wait()
			if got := prefixes(s); got != want || changes.Load() == was {
				t.Errorf("%s: %q after %d changes, want %q", rules, got, changes.Load()-was, want)
			}
		}
		const a, b = "192.0.2.0/24=spf:a.test", "198.51.100.0/24=spf:b.test"
		use(a, "spf:a.test", "domain:c.test")
		member := netip.MustParseAddr("203.0.113.7")
		if rule, _ := s.Learn(member, &resolve.Names{State: resolve.StateVerified, Verified: []string{"mx.c.test."}}); rule != "domain:c.test" {
			t.Errorf("learned %q", rule)
		}
		asked := m.asked
		use(a+" "+b+" 203.0.113.7/32=domain:c.test", "spf:a.test", "spf:b.test", "domain:c.test", "spf:b.test")
		if m.asked != asked+1 {
			t.Errorf("%d questions for one new rule", m.asked-asked)
		}
		use(b, "spf:b.test")
		if _, ok := s.Covers(member); ok {
			t.Error("a host is still allowed by a domain that is not")
		}
		use("")
	})
}
