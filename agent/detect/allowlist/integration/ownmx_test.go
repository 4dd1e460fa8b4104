package integration_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// TestOwnMXIsNotBlocked checks that the MX hosts of local domains can relay a dictionary attack without being blocked,
// and that `why` gives the reason. Their addresses survive a restart and a DNS failure. A host that is not such an MX
// is blocked.
func TestOwnMXIsNotBlocked(t *testing.T) {
	server, resolver, clockOffset := resolvetest.Serve(t)
	server.Set("example.org.", "MX", "10 mx2.example.org.")
	server.Set("mx2.example.org.", "A", "198.18.0.2")
	server.Set("mx2.example.org.", "AAAA", "2001:db8::2")
	server.Set("bare.example.org.", "A", "198.18.0.3") // without an MX record, the domain is its own MX
	server.Set("nomail.example.org.", "MX", "0 .")     // a null MX: the domain's address is not an MX
	server.Set("nomail.example.org.", "A", "198.18.0.9")
	server.Set("odd.example.org.", "MX", "0 odd.example.org.")
	server.Set("odd.example.org.", "A", "127.0.0.1") // a loopback address gets no rule

	t.Setenv("PATH", t.TempDir()) // hide postconf from the agent
	own := []string{"example.org", "bare.example.org", "nomail.example.org", "odd.example.org", "gone.example.org"}
	agent := agenttest.New(t,
		agenttest.Resolver(resolver),
		agenttest.Allow("domain:yahoo.test"),
		agenttest.Config(func(c *config.Config) { c.OwnDomains = own }),
	)

	mxs := agent.OwnMXs
	if !mxs.Refresh(t.Context()) {
		t.Error("Refresh reported a failed lookup")
	}
	const queryPostfix = false
	agent.AllowlistRules.Refresh(t.Context(), queryPostfix)

	// Two MXs and another host relay a dictionary attack.
	const unknownRecipients = 300
	stop := agent.RunLookups(t)
	for _, addr := range []string{"198.18.0.2", "198.18.0.3", "198.18.0.9"} {
		agent.ProcessDictionaryAttack(addr, unknownRecipients)
	}
	agenttest.Eventually(t, "the host that is not an MX is blocked", func() bool { return agent.Drops("198.18.0.9") })
	stop()

	for addr, rule := range map[string]string{
		"198.18.0.2": "MX of example.org",
		"198.18.0.3": "MX of bare.example.org",
	} {
		why, err := agent.Server.Why(netip.PrefixFrom(netip.MustParseAddr(addr), 32))
		if err != nil {
			t.Fatalf("Why(%s): %v", addr, err)
		}
		if why.Decision.Drop || why.Decision.Rule != "sender_allow" {
			t.Errorf("Why(%s) has decision %+v, want a pass by sender_allow", addr, why.Decision)
		}
		const cause = "would be blocked because its score has reached the threshold (300 unknown recipients"
		if !strings.Contains(why.Words, cause) || !strings.Contains(why.Words, rule) {
			t.Errorf("Why(%s) = %q, want it to contain %q and %q", addr, why.Words, cause, rule)
		}
	}

	// Each address of an MX has a rule, even one that has not connected.
	decision := agent.Table.Decide(netip.MustParsePrefix("2001:db8::2/128"), time.Now())
	if decision.Never == nil || decision.Never.Rule != "MX of example.org" {
		t.Errorf("Decide(2001:db8::2) = %+v, want the rule MX of example.org", decision)
	}

	var prefixes []string
	for _, rule := range agent.Table.Never() {
		if strings.HasPrefix(rule.Rule, "MX of ") {
			prefixes = append(prefixes, rule.Prefix.String())
		}
	}
	if want := []string{"198.18.0.2/32", "198.18.0.3/32", "2001:db8::2/128"}; !slices.Equal(prefixes, want) {
		t.Errorf("prefixes of the MX rules = %q, want %q", prefixes, want)
	}

	// After a restart, one domain does not resolve and the other has a new address.
	agent.Commit(t)
	fewer := []string{"example.org", "bare.example.org"}
	mxs = agent.Restart(t, agenttest.Config(func(c *config.Config) { c.OwnDomains = fewer })).OwnMXs
	server.DropQueries("example.org.")
	server.Set("bare.example.org.", "A", "198.18.0.4")
	clockOffset.Store(int64(2 * time.Hour)) // the resolver's cache expires
	if mxs.Refresh(t.Context()) {
		t.Error("Refresh reported success although a lookup timed out")
	}
	domains, addrs := mxs.DomainsAndAddrs()
	if len(domains) != 2 {
		t.Errorf("domains after a restart = %v, want 2", domains)
	}
	for _, want := range []string{"198.18.0.2", "198.18.0.4"} {
		if !slices.Contains(addrs, netip.MustParseAddr(want)) {
			t.Errorf("MX addresses after a restart = %v, want them to include %s", addrs, want)
		}
	}

	if got := agent.Pipeline.Events()[maillog.Postfix][maillog.UnknownRecipient]; got != 3*unknownRecipients {
		t.Errorf("got %d unknown-recipient events from three hosts, want %d", got, 3*unknownRecipients)
	}
}
