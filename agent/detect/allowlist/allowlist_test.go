package allowlist

import (
	"context"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/agent/store/storetest"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// Names for the boolean arguments of Rules.Refresh and Registry.Save.
const (
	withPostconf    = true
	withoutPostconf = false
	forceSave       = true
)

var discard = slog.New(slog.DiscardHandler)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fakeDNS is a resolver that serves a fixed list of records and returns NXDOMAIN for all other names.
type fakeDNS struct {
	records []string
	down    bool
}

func (f *fakeDNS) Lookup(_ context.Context, name string, qtype uint16) (resolve.Answer, error) {
	if f.down {
		return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout}
	}

	ans := resolve.Answer{NXDomain: true}
	for _, s := range f.records {
		rr, err := dns.NewRR(s)
		if err != nil {
			return ans, err
		}
		if h := rr.Header(); h.Name == dns.Fqdn(name) {
			ans.NXDomain = false
			if h.Rrtype == qtype {
				ans.Records = append(ans.Records, rr)
			}
		}
	}
	return ans, nil
}

// A fixture holds the components that this package depends on. Postfix appears to be missing until installPostconf is
// called.
type fixture struct {
	t        *testing.T
	dir      string
	dns      *fakeDNS
	table    *block.Table
	warnings *health.Warnings
	state    *store.Writer
	proxies  mtaconf.Proxies
}

func newFixture(t *testing.T, records ...string) *fixture {
	f := &fixture{t: t, dir: t.TempDir(), dns: &fakeDNS{records: records}}
	t.Setenv("PATH", f.dir)
	f.open()
	return f
}

func (f *fixture) open() {
	f.table = block.New(block.Options{Origin: "mx1"})
	f.warnings = health.NewWarnings(discard)
	f.state = storetest.Open(f.t, f.dir)
}

// restart commits the state and replaces all components.
func (f *fixture) restart() {
	must(f.t, f.state.Commit())
	must(f.t, f.state.Close())
	f.open()
}

// installPostconf installs a shell script as postconf. In the script, $3 is the first queried parameter.
func (f *fixture) installPostconf(script string) {
	must(f.t, os.WriteFile(filepath.Join(f.dir, "postconf"), []byte("#!/bin/sh\n"+script+"\n"), 0o700))
}

// setMynetworks installs a postconf that reports these networks as mynetworks, and no other parameter.
func (f *fixture) setMynetworks(networks string) {
	f.installPostconf(`[ "$3" != mynetworks ] || echo ` + networks)
}

func (f *fixture) parseConfig(text string) *config.Config {
	cfg, err := config.Parse("mxshield.yaml", []byte(text))
	must(f.t, err)
	return cfg
}

func (f *fixture) newRegistry() *Registry {
	r := NewRegistry("mx1", f.table, f.state, f.warnings)
	r.Load()
	return r
}

func (f *fixture) newDNSEntries(r *Registry, rules ...string) *DNSEntries {
	var list []config.DNSAllow
	for _, rule := range rules {
		list = append(list, config.DNSAllow{Rule: rule})
	}
	return NewDNSEntries(list, r, f.dns, f.state, func() {}, discard)
}

func (f *fixture) newRules(
	cfg *config.Config, changed func(own, mxs []netip.Addr), others ...func() []block.Never,
) *Rules {
	return New(Options{
		Allow:          cfg.Allow,
		Resolvers:      cfg.DNS.Resolvers,
		IncludePrivate: cfg.Block.IncludePrivate,
		Table:          f.table,
		State:          f.state,
		Warnings:       f.warnings,
		DNSEntries:     f.newDNSEntries(f.newRegistry()),
		Proxies:        func() mtaconf.Proxies { return f.proxies },
		ExtraRules:     others,
		OnChange:       changed,
	})
}

func ignoreChange(_, _ []netip.Addr) {}

// ruleFor returns the rule that the block table has for a prefix, or "".
func (f *fixture) ruleFor(prefix string) string {
	for _, n := range f.table.Never() {
		if n.Prefix.String() == prefix {
			return n.Rule
		}
	}
	return ""
}

func formatRules(rules []block.Never) string {
	var list []string
	for _, n := range rules {
		list = append(list, n.Prefix.String()+" "+n.Rule)
	}
	return strings.Join(list, "; ")
}

func checkRules(t *testing.T, when string, rules []block.Never, want string) {
	t.Helper()
	if got := formatRules(rules); got != want {
		t.Errorf("rules %s = %q, want %q", when, got, want)
	}
}

// Rules come from the config, mynetworks, the resolvers and other components. The first rule for a prefix wins.
func TestRefreshPassesRulesToTable(t *testing.T) {
	f := newFixture(t)
	f.setMynetworks("45.9.30.0/24 32.0.0.0/4")
	f.proxies.Trusted = []mtaconf.TrustedProxy{{Prefix: netip.MustParsePrefix("45.9.60.0/24"), Setting: "hosts_proxy"}}
	cfg := f.parseConfig("allow:\n  - 45.9.20.0/24\ndns: {resolvers: [45.9.40.53]}\n")
	mx := netip.MustParseAddr("45.9.50.25")

	var changes int
	var gotMXs []netip.Addr
	onChange := func(_, mxs []netip.Addr) {
		changes++
		gotMXs = mxs
	}
	extraRules := func() []block.Never {
		rules, _ := MXRules(map[string][]netip.Addr{"example.org": {mx}})
		return append(rules, block.Never{Prefix: cfg.Allow[0].Prefix, Rule: "duplicate"})
	}
	allowlist := f.newRules(cfg, onChange, extraRules)

	allowlist.Refresh(t.Context(), withPostconf)
	for prefix, want := range map[string]string{
		"45.9.20.0/24":  "allowlist entry in config line 2",
		"45.9.30.0/24":  "Postfix mynetworks",
		"45.9.60.0/24":  "proxy in hosts_proxy",
		"45.9.40.53/32": "resolver",
		"45.9.50.25/32": "MX of example.org",
		"32.0.0.0/4":    "", // too wide
	} {
		if got := f.ruleFor(prefix); got != want {
			t.Errorf("rule for %s is %q, want %q", prefix, got, want)
		}
	}

	warning := f.warnings.All()["never"]
	if !strings.Contains(warning, "32.0.0.0/4 in Postfix's mynetworks is too wide") {
		t.Errorf("warning %q does not name the ignored network", warning)
	}
	if changes != 1 {
		t.Errorf("OnChange was called %d times, want once", changes)
	}
	if !slices.Equal(gotMXs, []netip.Addr{mx}) {
		t.Errorf("OnChange got the MXs %v, want only %v", gotMXs, mx)
	}

	// The entry is removed from the config.
	allowlist.Configure(nil)
	allowlist.RefreshIfStale(t.Context())
	if got := f.ruleFor("45.9.20.0/24"); got != "duplicate" {
		t.Errorf("rule is %q after the entry was removed from the config, want the next rule for the prefix", got)
	}
}

func TestMynetworksSurviveRestartAndPostconfFailure(t *testing.T) {
	f := newFixture(t)
	f.setMynetworks("45.9.30.0/24")
	f.newRules(config.Default(), ignoreChange).Refresh(t.Context(), withPostconf)

	// After a restart, postconf fails.
	f.restart()
	f.installPostconf("exit 1")
	r := f.newRules(config.Default(), ignoreChange)
	r.Refresh(t.Context(), withPostconf)
	if f.ruleFor("45.9.30.0/24") == "" {
		t.Errorf("rules after postconf failed = %s, want the saved network", formatRules(f.table.Never()))
	}
	if f.warnings.All()["mynetworks"] == "" {
		t.Errorf("warnings after postconf failed = %v, want one about mynetworks", f.warnings.All())
	}

	// postconf recovers, and reports another network.
	f.setMynetworks("45.9.31.0/24")
	r.RefreshIfStale(t.Context())
	if f.ruleFor("45.9.30.0/24") != "" || f.ruleFor("45.9.31.0/24") == "" {
		t.Errorf("rules after postconf recovered = %s, want only the new network", formatRules(f.table.Never()))
	}
	if warning := f.warnings.All()["mynetworks"]; warning != "" {
		t.Errorf("warning after postconf recovered = %q, want none", warning)
	}
}

func TestOwnMXsKeepAddressesWhenDNSFails(t *testing.T) {
	f := newFixture(t,
		"example.org. MX 10 mx.example.org.",
		"example.net. MX 10 mx.example.org.",
		"mx.example.org. A 45.9.50.25",
		"mx.example.org. A 127.0.0.1",    // a loopback address gets no rule
		"implicit.example. A 45.9.50.26", // without an MX record, the domain is its own MX
		"null.example. MX 0 .",           // a null MX: the domain's address gets no rule
		"null.example. A 45.9.50.27",
	)
	f.installPostconf("echo example.net") // a local domain that only Postfix knows
	configured := []string{"example.org", "implicit.example", "null.example", "missing.example"}
	const want = "45.9.50.25/32 MX of example.net and 1 more; 45.9.50.26/32 MX of implicit.example"

	// The second refresh finds the same addresses, and reports no change.
	changes := 0
	mxs := NewOwnMXs(configured, nil, f.dns, f.state, func() { changes++ }, discard)
	for range 2 {
		if !mxs.Refresh(t.Context()) {
			t.Fatal("Refresh() = false, want true")
		}
		checkRules(t, "after a refresh", mxs.Rules(), want)
		if changes != 1 {
			t.Fatalf("%d changes were reported, want 1", changes)
		}
	}

	// After a restart, DNS is down.
	f.restart()
	f.dns.down = true
	mxs = NewOwnMXs(configured, nil, f.dns, f.state, func() {}, discard)
	if mxs.Refresh(t.Context()) {
		t.Error("Refresh() without DNS = true, want false")
	}
	checkRules(t, "without DNS", mxs.Rules(), want)

	// DNS recovers, and only Postfix's domain remains.
	f.dns.down = false
	mxs.Configure(nil)
	mxs.Refresh(t.Context())
	checkRules(t, "without configured domains", mxs.Rules(), "45.9.50.25/32 MX of example.net")
}

func TestDNSEntriesResolveAndWarnOnFailure(t *testing.T) {
	f := newFixture(t, `example.org. TXT "v=spf1 ip4:45.9.60.0/24 -all"`)
	entries := f.newDNSEntries(f.newRegistry(), "spf:example.org", "spf:missing.example")

	tasktest.Start(t, entries.Run)
	tasktest.Await(t, "both lookups", func() bool {
		return len(entries.Rules()) > 0 && entries.unresolvedWarning() != ""
	})

	checkRules(t, "after the lookups", entries.Rules(), "45.9.60.0/24 spf:example.org")
	if w := entries.unresolvedWarning(); !strings.Contains(w, "spf:missing.example") {
		t.Errorf("warning %q does not name the rule that failed", w)
	}
}

func TestManualDNSEntrySurvivesRestartAndExpires(t *testing.T) {
	const rule = "domain:example.org"
	f := newFixture(t)
	now := time.Now()
	registry := f.newRegistry()

	record := NameRecord{Rule: rule, By: "root", Reason: "partner", Since: now, Until: now.Add(time.Hour)}
	must(t, registry.Names.Create(record, now))

	f.restart()
	registry = f.newRegistry()
	entries := f.newDNSEntries(registry)
	list := entries.List()
	if len(list) != 1 {
		t.Fatalf("List() after a restart = %+v, want one entry", list)
	}
	if got := list[0]; got.Rule != rule || got.By != "root" || got.Reason != "partner" {
		t.Fatalf("entry after a restart = %+v, want %s by root with the reason partner", got, rule)
	}

	// The entry expires, but its record is kept.
	later := now.Add(2 * time.Hour)
	entries.Sync(later)
	registry.Prune(entries, later)
	if list := entries.List(); len(list) != 0 {
		t.Errorf("List() after expiry = %+v, want no entry", list)
	}
	if _, ok := registry.Names.Deciding(rule, later); !ok {
		t.Error("the record is gone after expiry, want it to be kept")
	}
}

func TestRegistryCountsEachSourceOncePerHour(t *testing.T) {
	f := newFixture(t)
	now := time.Now()
	f.newRules(f.parseConfig("allow: [45.9.20.0/24]\n"), ignoreChange).Refresh(t.Context(), withoutPostconf)
	registry := f.newRegistry()

	for _, tt := range []struct {
		source string
		after  time.Duration
		want   uint64
	}{
		{"45.9.20.1/32", 0, 1},
		{"45.9.20.1/32", time.Minute, 1},
		{"45.9.20.2/32", time.Minute, 2},
		{"45.9.21.1/32", time.Minute, 2}, // not on the allowlist
		{"45.9.20.1/32", 2 * time.Hour, 3},
	} {
		source := netip.MustParsePrefix(tt.source)
		registry.CountUse(source, source, now.Add(tt.after))
		if got := registry.UsageCounts(f.table.Never())["45.9.20.0/24"]; got != tt.want {
			t.Errorf("%s after %v: %d uses, want %d", tt.source, tt.after, got, tt.want)
		}
	}
}

// Two nodes have an entry for the same prefix. They share the usage count, but each has its own author.
func TestAnnotateKeepsAuthors(t *testing.T) {
	registry := newFixture(t).newRegistry()
	p := netip.MustParsePrefix("45.9.20.0/24")
	registry.Edit(p.String(), func(m *Metadata) { m.Used = 4 })

	rows := make([]control.Listed, 2)
	for i, origin := range []string{"mx1", "mx2"} {
		rows[i].Prefix = p
		rows[i].Kind = block.Allow
		rows[i].Origin = origin
		rows[i].By = "operator of " + origin
	}

	registry.Annotate(rows)

	for _, row := range rows {
		if want := "operator of " + row.Origin; row.By != want || row.Used != 4 {
			t.Errorf("entry has author %q and %d uses, want %q and 4", row.By, row.Used, want)
		}
	}
}

func TestOwnDomainIsNotASpamtrap(t *testing.T) {
	f := newFixture(t)
	f.installPostconf("echo example.org") // the local domain
	cfg := f.parseConfig("traps: [example.org, unused.example, honeypot@example.org]\n")

	var parserOptions maillog.Options
	localDomains, err := ApplyServerConfig(&parserOptions, cfg.Traps, cfg.OwnDomains, nil)
	if err != nil {
		t.Fatalf("ApplyServerConfig: %v", err)
	}
	if got := parserOptions.Traps.Len(); got != 2 {
		t.Errorf("ApplyServerConfig kept %d traps, want 2", got)
	}
	if want := []string{"example.org"}; !slices.Equal(parserOptions.Domains, want) {
		t.Errorf("the parser gets the domains %v, want Postfix's %v", parserOptions.Domains, want)
	}
	if want := []string{"example.org"}; !slices.Equal(localDomains, want) {
		t.Errorf("ApplyServerConfig removed %v, want %v", localDomains, want)
	}
}

func TestPeerRulesSkipHostNames(t *testing.T) {
	rules := PeerRules(&config.Cluster{Peers: []string{"45.9.70.2:7946", "mx3.example.org"}})
	checkRules(t, "for two peers", rules, "45.9.70.2/32 cluster peer 45.9.70.2:7946")

	if rules := PeerRules(nil); rules != nil {
		t.Errorf("PeerRules(nil) = %v, want nil", rules)
	}
}

func TestResolverWithoutAnyProviderIsReported(t *testing.T) {
	presets := []config.DNSAllow{{Rule: "spf:a.example", Preset: true}, {Rule: "spf:b.example", Preset: true}}
	for _, tt := range []struct {
		name        string
		records     []string
		down, warns bool
	}{
		{name: "no record", warns: true},
		{name: "one record", records: []string{`a.example. TXT "v=spf1 ip4:45.9.60.0/24 -all"`}},
		{name: "no answer, which has its own warning", down: true},
	} {
		f := newFixture(t, tt.records...)
		f.dns.down = tt.down
		entries := NewDNSEntries(presets, f.newRegistry(), f.dns, f.state, func() {}, discard)
		for _, preset := range presets {
			entries.Refresh(t.Context(), preset.Rule)
		}

		if got := entries.unresolvedWarning(); (got != "") != tt.warns {
			t.Errorf("%s: the warning is %q, want one: %t", tt.name, got, tt.warns)
		}
	}
}

func TestOwnDomainsEndNoteAboutUnreadableTable(t *testing.T) {
	newFixture(t).installPostconf("echo proxy:mysql:/etc/postfix/domains.cf")

	_, notes, err := LocalDomains(t.Context(), nil, nil)
	must(t, err)
	if want := `table type "mysql"`; len(notes) != 1 || !strings.Contains(notes[0], want) {
		t.Errorf("without own_domains, the notes are %q, want one with %s", notes, want)
	}

	_, notes, err = LocalDomains(t.Context(), nil, []string{"example.org"})
	must(t, err)
	if len(notes) > 0 {
		t.Errorf("with own_domains, the notes are %q, want none", notes)
	}
}
