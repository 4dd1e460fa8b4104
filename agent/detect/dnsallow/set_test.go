package dnsallow

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/resolve"
)

func parseRules(t testing.TB, rules ...string) (out []config.DNSAllow) {
	t.Helper()
	for _, r := range rules {
		s, err := config.ParseDNSAllow(r)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, s)
	}
	return out
}

func formatRanges(s *Set) string {
	var list []string
	for _, r := range s.Ranges() {
		list = append(list, r.Prefix.String()+"="+r.Rule)
	}
	return strings.Join(list, " ")
}

func checkRanges(t *testing.T, when string, s *Set, want string) {
	t.Helper()
	if got := formatRanges(s); got != want {
		t.Errorf("ranges %s = %q, want %q", when, got, want)
	}
}

// saveOnce returns the state of s, and checks that a second Save has nothing to return.
func saveOnce(t testing.TB, s *Set) []byte {
	t.Helper()
	saved, ok := s.Save()
	if !ok {
		t.Fatal("Save() after a change returned nothing, want the state")
	}
	if _, again := s.Save(); again {
		t.Error("Save() without a change returned the state, want nothing")
	}
	return saved
}

// verified returns the result of a reverse lookup that confirmed name.
func verified(name string) *resolve.Names {
	return &resolve.Names{State: resolve.StateVerified, Verified: []string{name}}
}

func TestParseValidatesAndNormalizesRules(t *testing.T) {
	for in, want := range map[string]string{
		"spf:google.com":       "spf:google.com",
		"spf:_SPF.Google.com.": "spf:_spf.google.com",
		"domain:Yahoo.com":     "domain:yahoo.com",
	} {
		got, err := config.ParseDNSAllow(in)
		if err != nil || got.Rule != want {
			t.Errorf("ParseDNSAllow(%q) = %q, %v; want %q", in, got.Rule, err, want)
		}
	}

	tooLong := "domain:" + strings.Repeat("a.", 130) + "test"
	for _, invalid := range []string{
		"spf:com", "domain:", "spf:", "helo:x.test", "domain:*.x.test", "domain:x test", "domain:bücher.test",
		"spf:x.test..", "domain:x.test..", tooLong,
	} {
		got, err := config.ParseDNSAllow(invalid)
		if err == nil || got.Rule != "" {
			t.Errorf("ParseDNSAllow(%q) = %q, %v; want only an error", invalid, got.Rule, err)
		}
	}
}

func TestBuiltinRulesAreMarkedAsPreset(t *testing.T) {
	for _, s := range config.BuiltinDNSAllows() {
		if !s.Preset {
			t.Errorf("%s is not marked as preset", s.Rule)
		}
	}
}

// TestRefreshKeepsRangesUntilShrinkIsConfirmed follows one rule over several days: the record disappears, shrinks
// briefly, and then shrinks permanently.
func TestRefreshKeepsRangesUntilShrinkIsConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := fakeZone{}
		publish := func(ip4 ...string) {
			clear(answers)
			maps.Copy(answers, newZone(t, `a.test. 300 TXT "v=spf1 ip4:`+strings.Join(ip4, " ip4:")+` -all"`))
		}
		publish("192.0.2.0/24", "198.51.100.0/24")

		changes := 0
		opts := Options{
			Senders:  parseRules(t, "spf:a.test", "spf:x.broken.test", "domain:b.test"),
			Resolver: answers,
			OnChange: func() { changes++ },
			Log:      slog.New(slog.DiscardHandler),
		}
		s := New(opts)

		advanceDays := func(n int) {
			for range n {
				time.Sleep(24 * time.Hour)
				for _, e := range s.rangeRules {
					s.refresh(t.Context(), e)
				}
			}
		}

		// check checks the ranges, and the number of calls of OnChange since the start.
		check := func(when, wantRanges string, wantChanges int) {
			t.Helper()
			checkRanges(t, "("+when+")", s, wantRanges)
			if changes != wantChanges {
				t.Errorf("%s: OnChange was called %d times, want %d", when, changes, wantChanges)
			}
		}

		// Names under broken.test return SERVFAIL, so the second rule always fails.
		const all = "192.0.2.0/24=spf:a.test 198.51.100.0/24=spf:a.test"
		advanceDays(1)
		check("first refresh", all, 1)
		status := s.Status()
		if len(status) != 3 {
			t.Fatalf("Status() = %+v, want 3 rules", status)
		}
		if status[0].Error != "" || status[0].Ranges != 2 {
			t.Errorf("status of the working rule = %+v, want 2 ranges and no error", status[0])
		}
		if status[1].Error == "" {
			t.Errorf("status of the failing rule = %+v, want an error", status[1])
		}
		saved := saveOnce(t, s)

		// A missing or much smaller record does not replace the ranges at once. A larger one does.
		clear(answers) // NXDOMAIN
		advanceDays(2)
		check("record gone", all, 1)

		publish("192.0.2.0/25")
		advanceDays(1)
		check("record shrunk to a quarter", all, 1)
		if e := s.Status()[0].Error; !strings.Contains(e, "less than half") {
			t.Errorf("status error = %q, want it to say that less than half of the addresses remain", e)
		}

		publish("192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24")
		advanceDays(1)
		check("record restored", all+" 203.0.113.0/24=spf:a.test", 2)

		// A smaller or empty record takes effect on the third day.
		publish("192.0.2.0/24")
		advanceDays(2)
		check("small for two days", all+" 203.0.113.0/24=spf:a.test", 2)
		advanceDays(1)
		check("small for three days", "192.0.2.0/24=spf:a.test", 3)

		clear(answers)
		maps.Copy(answers, newZone(t, `a.test. 300 TXT "v=spf1 -all"`))
		advanceDays(2)
		check("empty for two days", "192.0.2.0/24=spf:a.test", 3)
		advanceDays(1)
		check("empty for three days", "", 4)
		if e := s.Status()[0].Error; !strings.Contains(e, "contains no IP address") {
			t.Errorf("status error = %q, want it to say that the record contains no IP address", e)
		}

		// The state saved on the first day applies immediately after a restart, before any lookup.
		opts.Saved = saved
		checkRanges(t, "after a restart", New(opts), all)
	})
}

func TestInvalidSavedRangesAreIgnored(t *testing.T) {
	opts := Options{
		Senders: parseRules(t, "spf:a.test"),
		Now:     func() time.Time { return time.Date(2000, 1, 14, 0, 0, 0, 0, time.UTC) },
		Log:     slog.New(slog.DiscardHandler),
	}

	// The first range is too wide, and the second has host bits.
	opts.Saved = []byte(`{"version":1,"senders":{"spf:a.test":{"at":"2000-01-01T00:00:00Z",
			"ranges":["0.0.0.0/0","192.0.2.9/24","192.0.2.0/25"]}}}`)
	checkRanges(t, "from an edited state file", New(opts), "192.0.2.0/25=spf:a.test")

	for _, state := range []string{
		"{",
		"null",
		`{"version":9}`,
		`{"version":1,"senders":{"spf:a.test":{"at":"2000-01-01T00:00:00Z","ranges":["x"]}}}`,
	} {
		opts.Saved = []byte(state)
		checkRanges(t, "from the state "+state, New(opts), "")
	}
}

// Save returns new matches only at intervals, so the agent calls ForceSave before it exits.
func TestForceSavePersistsRecentMatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := Options{
			Senders:  parseRules(t, "domain:yahoo.test"),
			Resolver: newZone(t, ""),
			Log:      slog.New(slog.DiscardHandler),
		}
		a := netip.MustParseAddr("192.0.2.1")
		b := netip.MustParseAddr("192.0.2.2")
		s := New(o)

		s.ObserveNames(a, verified("m1.yahoo.test"))
		if _, ok := s.Save(); !ok {
			t.Fatal("the first address was not saved")
		}
		s.ObserveNames(b, verified("m2.yahoo.test"))
		if _, ok := s.Save(); ok {
			t.Fatal("test precondition failed: the second address was saved immediately")
		}

		s.ForceSave()
		o.Saved, _ = s.Save()

		for _, a := range []netip.Addr{a, b} {
			if _, ok := New(o).Covers(a); !ok {
				t.Errorf("%s is not covered after a restart", a)
			}
		}
	})
}

// TestRunRefreshesRulesOnSchedule checks that Run queries each record once a day and retries a failing one after
// minutes.
func TestRunRefreshesRulesOnSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := &countingResolver{
			fakeZone: newZone(t, `a.test. 300 TXT "v=spf1 ip4:192.0.2.0/24 -all"`),
			queries:  map[string]int{},
		}
		rules := parseRules(t, "spf:a.test", "spf:x.broken.test")
		s := New(Options{Senders: rules, Resolver: z, Log: slog.New(slog.DiscardHandler)})
		go s.Run(t.Context())

		time.Sleep(time.Second)
		synctest.Wait()
		if z.queryCount("a.test.") != 1 || z.queryCount("x.broken.test.") != 1 {
			t.Errorf("queries at startup = %v, want one for each record", z.queries)
		}

		// Retries follow after 5, 10, 20 and 40 minutes, with 10% jitter.
		time.Sleep(time.Hour)
		synctest.Wait()
		if n := z.queryCount("x.broken.test."); n < 3 || n > 6 {
			t.Errorf("a failing record was queried %d times in an hour, want 3 to 6", n)
		}

		time.Sleep(10 * 24 * time.Hour)
		synctest.Wait()
		if n := z.queryCount("a.test."); n < 10 || n > 13 {
			t.Errorf("the record was queried %d times in ten days, want 10 to 13", n)
		}
	})
}

func TestRefreshFailuresAreLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var rules []string
		for i := range 13 {
			rules = append(rules, fmt.Sprintf("spf:x%d.broken.test", i))
		}

		var log strings.Builder
		logger := slog.New(slog.NewTextHandler(&log, nil))
		s := New(Options{Senders: parseRules(t, rules...), Resolver: newZone(t, ""), Log: logger})
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			s.Run(ctx)
			close(done)
		}()

		time.Sleep(24 * time.Hour)
		synctest.Wait()
		stop()
		<-done

		const want = "rules=13 of=13 first=spf:x0.broken.test"
		if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, want) {
			t.Errorf("log = %q, want one line with %q", got, want)
		}
	})
}

type countingResolver struct {
	fakeZone
	mu      sync.Mutex
	queries map[string]int
}

func (c *countingResolver) queryCount(name string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queries[name]
}

func (c *countingResolver) Lookup(ctx context.Context, name string, qtype uint16) (resolve.Answer, error) {
	c.mu.Lock()
	c.queries[name]++
	c.mu.Unlock()
	return c.fakeZone.Lookup(ctx, name, qtype)
}

func TestCoversMatchesRangeBoundaries(t *testing.T) {
	z := newZone(t, `a.test. 300 TXT "v=spf1 ip4:192.0.2.0/25 ip4:198.51.100.7 ip6:2001:db8:1::/48 -all"`)
	s := New(Options{Senders: parseRules(t, "spf:a.test"), Resolver: z, Log: slog.New(slog.DiscardHandler)})
	s.refresh(t.Context(), s.rangeRules[0])

	for a, want := range map[string]bool{
		"192.0.2.0":          true,
		"192.0.2.127":        true,
		"192.0.2.128":        false,
		"192.0.1.255":        false,
		"198.51.100.7":       true,
		"198.51.100.8":       false,
		"2001:db8:1::":       true,
		"2001:db8:1:ffff::1": true,
		"2001:db8:2::":       false,
		"::ffff:192.0.2.1":   false,
		"255.255.255.255":    false,
		"0.0.0.0":            false,
	} {
		rule, ok := s.Covers(netip.MustParseAddr(a))
		if ok != want {
			t.Errorf("Covers(%s) = %t, want %t", a, ok, want)
		}
		if ok && rule != "spf:a.test" {
			t.Errorf("Covers(%s) returned the rule %q, want spf:a.test", a, rule)
		}
	}
}

// newDomainSet returns a Set with two domain: rules, and its clock.
func newDomainSet(t *testing.T) (*Set, *time.Time) {
	now := time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	s := New(Options{
		Senders: parseRules(t, "domain:yahoo.test", "domain:mx.example.test"),
		Now:     func() time.Time { return now },
		Log:     slog.New(slog.DiscardHandler),
	})
	return s, &now
}

// A domain: rule matches a verified name in that domain. The unverified name that a PTR record claims never matches.
func TestDomainRuleRequiresFCrDNS(t *testing.T) {
	s, _ := newDomainSet(t)
	if !s.NeedsReverseDNS() {
		t.Error("NeedsReverseDNS() with domain: rules = false, want true")
	}

	a := netip.MustParseAddr("198.18.0.7")
	for _, tt := range []struct {
		state resolve.State
		names []string
		want  string
	}{
		{resolve.StateVerified, []string{"sonic.mail.yahoo.test"}, "domain:yahoo.test"},
		{resolve.StateVerified, []string{"YAHOO.test."}, "domain:yahoo.test"},
		{resolve.StateVerified, []string{"evil.test", "out.mx.example.test"}, "domain:mx.example.test"},
		{resolve.StateVerified, []string{"notyahoo.test"}, ""},
		{resolve.StateVerified, []string{"yahoo.test.evil.test"}, ""},
		{resolve.StateVerified, []string{"example.test"}, ""},
		{resolve.StateMismatch, nil, ""},
		{resolve.StateTemporary, nil, ""},
	} {
		s, _ := newDomainSet(t)
		names := &resolve.Names{State: tt.state, Verified: tt.names, Claimed: []string{"mail.yahoo.test"}}
		wantMatch := tt.want != ""

		if rule, isNew := s.ObserveNames(a, names); rule != tt.want || isNew != wantMatch {
			t.Errorf("ObserveNames(%+v) = %q, %t; want %q, %t", names, rule, isNew, tt.want, wantMatch)
		}
		if got, ok := s.Covers(a); got != tt.want || ok != wantMatch {
			t.Errorf("Covers() after %+v = %q, %t; want %q, %t", names, got, ok, tt.want, wantMatch)
		}
	}
}

func TestDomainMatchIsRememberedUntilItExpires(t *testing.T) {
	s, now := newDomainSet(t)
	a := netip.MustParseAddr("198.18.0.7")
	yahoo := verified("x.yahoo.test")

	// A match is new only once, and outlasts a DNS failure.
	s.ObserveNames(a, yahoo)
	if _, isNew := s.ObserveNames(a, yahoo); isNew {
		t.Error("a repeated match was reported as new")
	}
	s.ObserveNames(a, &resolve.Names{State: resolve.StateTemporary})
	if _, ok := s.Covers(a); !ok {
		t.Error("a DNS failure removed a verified address")
	}

	// An IPv6 address stands for its /64.
	rule, isNew := s.ObserveNames(netip.MustParseAddr("2001:db8::7"), yahoo)
	if rule != "domain:yahoo.test" || !isNew {
		t.Errorf("ObserveNames(2001:db8::7) = %q, %t; want domain:yahoo.test, true", rule, isNew)
	}
	const both = "198.18.0.7/32=domain:yahoo.test 2001:db8::/64=domain:yahoo.test"
	checkRanges(t, "after two matches", s, both)
	if _, ok := s.Covers(netip.MustParseAddr("2001:db8::8")); !ok {
		t.Error("another address in the verified /64 is not covered")
	}

	*now = now.Add(verifiedTTL)
	checkRanges(t, "after a day", s, "")
	if _, ok := s.Covers(a); ok {
		t.Error("a verified address did not expire")
	}
}

// Matches survive a restart as long as their rule is configured.
func TestDomainMatchesSurviveRestart(t *testing.T) {
	s, _ := newDomainSet(t)
	yahoo := verified("x.yahoo.test")
	s.ObserveNames(netip.MustParseAddr("198.18.0.7"), yahoo)
	s.ObserveNames(netip.MustParseAddr("2001:db8::7"), yahoo)
	saved := saveOnce(t, s)

	s.ObserveNames(netip.MustParseAddr("198.18.0.8"), yahoo)
	if _, ok := s.Save(); ok {
		t.Error("a newly verified address was saved before the save interval elapsed")
	}

	next := Options{Senders: s.opts.Senders, Now: s.opts.Now, Log: s.opts.Log, Saved: saved}
	checkRanges(t, "after a restart", New(next), "198.18.0.7/32=domain:yahoo.test 2001:db8::/64=domain:yahoo.test")

	next.Senders = parseRules(t, "domain:other.test")
	checkRanges(t, "after the rule was removed", New(next), "")

	// The first entry expires too late, and the second is not the first address of its /64.
	next.Senders = s.opts.Senders
	next.Saved = []byte(`{"version":1,"proved":{
		"192.0.2.1":{"rule":"domain:yahoo.test","until":"2099-01-01T00:00:00Z"},
		"2001:db8::1":{"rule":"domain:yahoo.test","until":"2026-11-23T13:00:00Z"},
		"192.0.2.2":{"rule":"domain:yahoo.test","until":"2026-11-23T13:00:00Z"}}}`)
	checkRanges(t, "from an edited state file", New(next), "192.0.2.2/32=domain:yahoo.test")
}

// The number of matches is limited, and the newest are kept.
func TestDomainMatchesAreLimited(t *testing.T) {
	s, now := newDomainSet(t)

	last := netip.MustParseAddr("198.18.0.0")
	for i := range 3 * maxVerifiedAddrs {
		*now = now.Add(time.Millisecond)
		last = last.Next()
		s.ObserveNames(last, verified(fmt.Sprintf("m%d.yahoo.test", i)))
	}

	ranges := s.Ranges()
	if n := len(ranges); n > maxVerifiedAddrs || n < maxVerifiedAddrs*9/10 {
		t.Errorf("%d addresses are stored, want 90%% to 100%% of %d", n, maxVerifiedAddrs)
	}
	if !slices.ContainsFunc(ranges, func(r Range) bool { return r.Prefix.Addr() == last }) {
		t.Errorf("the newest address %s was evicted", last)
	}
}

// FuzzSaved checks that no state file can allow more addresses than an SPF record could, or use a rule that is not
// configured, and that the state can be saved again.
func FuzzSaved(f *testing.F) {
	now := time.Unix(1_700_000_000, 0)
	o := Options{
		Senders: []config.DNSAllow{{Rule: "spf:a.test"}, {Rule: "domain:b.test"}},
		Now:     func() time.Time { return now },
		Log:     slog.New(slog.DiscardHandler),
	}
	ranges := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/48")}

	s := New(o)
	s.applyExpansion(s.rangeRules[0], Expansion{Ranges: ranges}, nil)
	s.ObserveNames(netip.MustParseAddr("198.51.100.9"), verified("x.b.test"))
	f.Add(saveOnce(f, s))
	for _, s := range []string{
		"", "{", "null", `{"version":2}`,
		`{"version":1,"senders":{
			"spf:a.test":{"at":"2023-11-01T00:00:00Z",
				"ranges":["0.0.0.0/0","::/0","10.0.0.1/8","::ffff:1.2.3.0/120",""]},
			"spf:c.test":{"ranges":["192.0.2.0/24"]}}}`,
		`{"version":1,"senders":{"spf:a.test":{"at":"9999-12-31T23:59:59-12:00","fewer":-5}},"proved":{
			"198.51.100.9":{"rule":"domain:b.test","until":"9999-12-31T23:59:59Z"},
			"":{"rule":"domain:"},
			"::ffff:1.2.3.4":{"rule":"domain:b.test","until":"2023-11-14T23:00:00Z"}}}`,
		`{"version":1,"senders":{"spf:a.test":{"at":"2023-11-01T00:00:00Z",
			"ranges":["192.0.2.128/25","192.0.2.0/24","16.0.0.0/12","16.16.0.0/12","192.0.2.0/26"]}}}`,
	} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		o := o
		o.Saved = b
		s := New(o)

		var spf []netip.Prefix
		for _, r := range s.Ranges() {
			p := r.Prefix
			switch {
			case !p.IsValid() || p != p.Masked() || p.Addr().Is4In6():
				t.Fatalf("restored %+v, want a canonical prefix", r)
			case r.Rule == "spf:a.test":
				spf = append(spf, p)
			case r.Rule != "domain:b.test" || p != sourcePrefix(p.Addr()):
				t.Fatalf("restored %+v, want a single source of domain:b.test", r)
			}

			rule, ok := s.Covers(p.Addr())
			isExpectedRule := rule == r.Rule || rule == "domain:b.test"
			if !ok || !isExpectedRule {
				t.Fatalf("Covers(%s) = %q, %t; want %q or the domain rule", p.Addr(), rule, ok, r.Rule)
			}
		}
		if hasTooManyAddresses(spf...) || len(spf) > maxRanges {
			t.Fatalf("restored %v, want no more than an SPF record may authorize", spf)
		}

		s.applyExpansion(s.rangeRules[0], Expansion{Ranges: ranges[:1]}, nil)
		if _, ok := s.Save(); !ok {
			t.Fatal("the state cannot be saved")
		}
	})
}
