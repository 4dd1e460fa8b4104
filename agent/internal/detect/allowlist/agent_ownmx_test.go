package allowlist_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// TestOwnMXIsNotBlocked checks that the MX hosts of local domains can relay a dictionary attack without being blocked,
// and that `why` gives the reason. Their addresses survive a restart and a DNS failure. A host that is not such an MX
// is blocked.
func TestOwnMXIsNotBlocked(t *testing.T) {
	n, r, ahead := resolvetest.Serve(t)
	n.Set("example.org.", "MX", "10 mx2.example.org.")
	n.Set("mx2.example.org.", "A", "198.18.0.2")
	n.Set("mx2.example.org.", "AAAA", "2001:db8::2")
	n.Set("bare.example.org.", "A", "198.18.0.3")
	n.Set("nomail.example.org.", "MX", "0 .")
	n.Set("nomail.example.org.", "A", "198.18.0.9")
	n.Set("odd.example.org.", "MX", "0 odd.example.org.")
	n.Set("odd.example.org.", "A", "127.0.0.1")
	t.Setenv("PATH", t.TempDir()) // hide postconf from the agent
	own := []string{"example.org", "bare.example.org", "nomail.example.org", "odd.example.org", "gone.example.org"}
	d := agenttest.New(t, agenttest.Resolver(r), agenttest.Allow("domain:yahoo.test"), agenttest.Config(func(c *config.Config) { c.OwnDomains = own }))
	mxs := d.OwnMXs
	if !mxs.Refresh(t.Context()) {
		t.Error("Refresh reported a failed lookup")
	}
	d.AllowlistRules.Refresh(t.Context(), false)
	stop := d.RunLookups(t)
	for _, a := range []string{"198.18.0.2", "198.18.0.3", "198.18.0.9"} {
		d.ProcessDictionaryAttack(a, 300)
	}
	agenttest.Eventually(t, "the host that is not an MX is blocked", func() bool { return d.Drops("198.18.0.9") })
	stop()
	for a, rule := range map[string]string{"198.18.0.2": "MX of example.org", "198.18.0.3": "MX of bare.example.org"} {
		w, err := d.Server.Why(netip.PrefixFrom(netip.MustParseAddr(a), 32))
		if err != nil || w.Decision.Drop || w.Decision.Rule != "sender_allow" || !strings.Contains(w.Words, "would be blocked because its score has reached the threshold (300 unknown recipients") || !strings.Contains(w.Words, rule) {
			t.Errorf("%s: %v %s", a, err, w.Words)
		}
	}
	if got := d.Table.Decide(netip.MustParsePrefix("2001:db8::2/128"), time.Now()); got.Never == nil || got.Never.Rule != "MX of example.org" {
		t.Errorf("%+v", got)
	}
	var mine []string
	for _, rule := range d.Table.Never() {
		if strings.HasPrefix(rule.Rule, "MX of ") {
			mine = append(mine, rule.Prefix.String())
		}
	}
	if want := []string{"198.18.0.2/32", "198.18.0.3/32", "2001:db8::2/128"}; !slices.Equal(mine, want) {
		t.Errorf("%q", mine)
	}

	d.Commit(t)
	mxs = d.Restart(t, agenttest.Config(func(c *config.Config) { c.OwnDomains = own[:2] })).OwnMXs
	n.DropQueries("example.org.")
	n.Set("bare.example.org.", "A", "198.18.0.4")
	ahead.Store(int64(2 * time.Hour))
	if mxs.Refresh(t.Context()) {
		t.Error("Refresh reported success although a lookup timed out")
	}
	if domains, got := mxs.DomainsAndAddrs(); len(domains) != 2 || !slices.Contains(got, netip.MustParseAddr("198.18.0.2")) || !slices.Contains(got, netip.MustParseAddr("198.18.0.4")) {
		t.Errorf("%v", got)
	}
	if d.Pipeline.Events()[maillog.Postfix][maillog.UnknownRecipient] != 900 {
		t.Errorf("want 900 unknown-recipient events, got %v", d.Pipeline.Events())
	}
}
