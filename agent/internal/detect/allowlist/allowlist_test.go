package allowlist

import (
	"context"
	"errors"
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
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/agent/internal/store/storetest"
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
		return resolve.Answer{}, errors.New("timeout")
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
}

func newFixture(t *testing.T, records ...string) *fixture {
	f := &fixture{t: t, dir: t.TempDir(), dns: &fakeDNS{records: records}}
	t.Setenv("PATH", f.dir)
	f.open()
	return f
}

func (f *fixture) open() {
	f.table, f.warnings = block.New(block.Options{Origin: "mx1"}), health.NewWarnings(discard)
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

func (f *fixture) newNames(r *Registry, rules ...string) *DNSEntries {
	var list []config.DNSAllow
	for _, rule := range rules {
		list = append(list, config.DNSAllow{Rule: rule})
	}
	return NewDNSEntries(list, r, f.dns, f.state, func() {}, discard)
}

func (f *fixture) newRules(cfg *config.Config, changed func(own, mxs []netip.Addr), others ...func() []block.Never) *Rules {
	return New(Options{
		Allow:          cfg.Allow,
		Resolvers:      cfg.DNS.Resolvers,
		IncludePrivate: cfg.Block.IncludePrivate,
		Table:          f.table,
		State:          f.state,
		Warnings:       f.warnings,
		DNSEntries:     f.newNames(f.newRegistry()),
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

func TestRefreshPassesRulesToTable(t *testing.T) {
	f := newFixture(t)
	f.installPostconf(`[ "$3" != mynetworks ] || echo 45.9.30.0/24 32.0.0.0/4`)
	cfg := f.parseConfig("allow:\n  - 45.9.20.0/24\ndns: {resolvers: [45.9.40.53]}\n")
	mx := netip.MustParseAddr("45.9.50.25")
	var changes int
	var gotMXs []netip.Addr
	r := f.newRules(cfg, func(_, mxs []netip.Addr) {
		changes = changes + 1
		gotMXs = mxs
	}, func() []block.Never {
		rules, _ := MXRules(map[string][]netip.Addr{"example.org": {mx}})
		return append(rules, block.Never{Prefix: cfg.Allow[0].Prefix, Rule: "duplicate"})
	})
	r.Refresh(t.Context(), true)
	for prefix, want := range map[string]string{
		"45.9.20.0/24":  "allowlist entry in config line 2",
		"45.9.30.0/24":  "Postfix mynetworks",
		"45.9.40.53/32": "resolver",
		"45.9.50.25/32": "MX of example.org",
		"32.0.0.0/4":    "",
	} {
		if got := f.ruleFor(prefix); got != want {
			t.Errorf("rule for %s is %q, want %q", prefix, got, want)
		}
	}
	if w := f.warnings.All()["never"]; !strings.Contains(w, "32.0.0.0/4 in Postfix's mynetworks is too wide") {
		t.Errorf("warning %q does not name the ignored network", w)
	}
	if changes != 1 || !slices.Equal(gotMXs, []netip.Addr{mx}) {
		t.Errorf("%d calls of Changed, with MXs %v", changes, gotMXs)
	}

	r.Configure(nil)
	r.RefreshIfStale(t.Context())
	if got := f.ruleFor("45.9.20.0/24"); got != "duplicate" {
		t.Errorf("rule is %q after the entry was removed from the config, want the next rule for the prefix", got)
	}
}

func TestMynetworksSurviveRestartAndPostconfFailure(t *testing.T) {
	f := newFixture(t)
	f.installPostconf(`[ "$3" != mynetworks ] || echo 45.9.30.0/24`)
	f.newRules(config.Default(), ignoreChange).Refresh(t.Context(), true)

	f.restart()
	f.installPostconf("exit 1")
	r := f.newRules(config.Default(), ignoreChange)
	r.Refresh(t.Context(), true)
	if f.ruleFor("45.9.30.0/24") == "" || f.warnings.All()["mynetworks"] == "" {
		t.Errorf("want the saved network and a warning, got %s; %v", formatRules(f.table.Never()), f.warnings.All())
	}

	f.installPostconf(`[ "$3" != mynetworks ] || echo 45.9.31.0/24`)
	r.RefreshIfStale(t.Context())
	if f.ruleFor("45.9.30.0/24") != "" || f.ruleFor("45.9.31.0/24") == "" || f.warnings.All()["mynetworks"] != "" {
		t.Errorf("want only the new network and no warning, got %s; %v", formatRules(f.table.Never()), f.warnings.All())
	}
}

func TestOwnMXsKeepAddressesWhenDNSFails(t *testing.T) {
	f := newFixture(t,
		"example.org. MX 10 mx.example.org.", "example.net. MX 10 mx.example.org.",
		"mx.example.org. A 45.9.50.25", "mx.example.org. A 127.0.0.1",
		"implicit.example. A 45.9.50.26", "null.example. MX 0 .", "null.example. A 45.9.50.27",
	)
	f.installPostconf("echo example.net")
	named := []string{"example.org", "implicit.example", "null.example", "missing.example"}
	const want = "45.9.50.25/32 MX of example.net and 1 more; 45.9.50.26/32 MX of implicit.example"
	changes := 0
	o := NewOwnMXs(named, nil, f.dns, f.state, func() { changes++ }, discard)
	for range 2 {
		if complete := o.Refresh(t.Context()); !complete || formatRules(o.Rules()) != want || changes != 1 {
			t.Fatalf("complete: %v, %d changes, rules: %s", complete, changes, formatRules(o.Rules()))
		}
	}

	f.restart()
	f.dns.down = true
	o = NewOwnMXs(named, nil, f.dns, f.state, func() {}, discard)
	if complete := o.Refresh(t.Context()); complete || formatRules(o.Rules()) != want {
		t.Errorf("without DNS: complete: %v, rules: %s", complete, formatRules(o.Rules()))
	}

	f.dns.down = false
	o.Configure(nil)
	o.Refresh(t.Context())
	if formatRules(o.Rules()) != "45.9.50.25/32 MX of example.net" {
		t.Errorf("rules after the domains were removed from the config: %s", formatRules(o.Rules()))
	}
}

func TestDNSEntriesResolveAndWarnOnFailure(t *testing.T) {
	f := newFixture(t, `example.org. TXT "v=spf1 ip4:45.9.60.0/24 -all"`)
	n := f.newNames(f.newRegistry(), "spf:example.org", "spf:missing.example")
	tasktest.Start(t, n.Run)
	tasktest.Await(t, "both lookups", func() bool { return len(n.Rules()) > 0 && n.unresolvedWarning() != "" })
	if got := formatRules(n.Rules()); got != "45.9.60.0/24 spf:example.org" {
		t.Errorf("rules: %s", got)
	}
	if w := n.unresolvedWarning(); !strings.Contains(w, "spf:missing.example") {
		t.Errorf("warning %q does not name the rule that failed", w)
	}
}

func TestManualDNSEntrySurvivesRestartAndExpires(t *testing.T) {
	const rule = "domain:example.org"
	f := newFixture(t)
	now := time.Now()
	r := f.newRegistry()
	r.Edit(rule, func(n *Metadata) {
		n.By, n.Manual = "root", &ManualDNSEntry{Reason: "partner", Since: now, Until: now.Add(time.Hour)}
	})
	r.Save(now, true)

	f.restart()
	r = f.newRegistry()
	n := f.newNames(r)
	if k := n.List(); len(k) != 1 || k[0].Rule != rule || k[0].By != "root" || k[0].Reason != "partner" {
		t.Fatalf("after a restart: %+v", k)
	}
	later := now.Add(2 * time.Hour)
	n.Sync(later)
	r.Prune(n, later)
	if len(n.List()) != 0 || len(r.metadata) != 1 {
		t.Errorf("after expiry: %+v, %d metadata records; want no rule and one record", n.List(), len(r.metadata))
	}
	r.Prune(n, later.Add(expiredEntryRetention))
	r.Save(now, true)

	f.restart()
	if got := len(f.newRegistry().metadata); got != 0 {
		t.Errorf("%d metadata records remain a week after expiry", got)
	}
}

func TestRegistryCountsEachSourceOncePerHour(t *testing.T) {
	f := newFixture(t)
	now := time.Now()
	f.newRules(f.parseConfig("allow: [45.9.20.0/24]\n"), ignoreChange).Refresh(t.Context(), false)
	r := f.newRegistry()
	for _, c := range []struct {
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
		r.CountUse(netip.MustParsePrefix(c.source), now.Add(c.after))
		if got := r.UsageCounts(f.table.Never())["45.9.20.0/24"]; got != c.want {
			t.Errorf("%s after %v: %d uses, want %d", c.source, c.after, got, c.want)
		}
	}
}

func TestAnnotateSetsAuthorOnlyForLocalEntries(t *testing.T) {
	r := newFixture(t).newRegistry()
	p := netip.MustParsePrefix("45.9.20.0/24")
	r.Edit(p.String(), func(n *Metadata) {
		n.By = "root"
		n.Used = 4
	})
	rows := make([]control.Listed, 2)
	for i, origin := range []string{"mx1", "mx2"} {
		rows[i].Prefix, rows[i].Kind, rows[i].Origin = p, block.Allow, origin
	}
	r.Annotate(rows)
	if rows[0].By != "root" || rows[1].By != "" || rows[0].Used != 4 || rows[1].Used != 4 {
		t.Errorf("rows: %+v", rows)
	}
}

func TestOwnDomainIsNotASpamtrap(t *testing.T) {
	f := newFixture(t)
	f.installPostconf("echo example.org")
	cfg := f.parseConfig("traps: [example.org, unused.example, honeypot@example.org]\n")
	traps, localDomains, err := ValidTraps(cfg.Traps, cfg.OwnDomains, nil)
	if err != nil || traps.Len() != 2 || !slices.Equal(localDomains, []string{"example.org"}) {
		t.Errorf("%d traps, removed %v, error %v", traps.Len(), localDomains, err)
	}
}

func TestPeerRulesSkipHostNames(t *testing.T) {
	got := formatRules(PeerRules(&config.Cluster{Peers: []string{"45.9.70.2:7946", "mx3.example.org"}}))
	if want := "45.9.70.2/32 cluster peer 45.9.70.2:7946"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if rules := PeerRules(nil); rules != nil {
		t.Errorf("rules without a cluster: %v", rules)
	}
}
