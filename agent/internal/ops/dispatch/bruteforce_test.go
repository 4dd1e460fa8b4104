package dispatch_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
)

// Sources in a brute-force attack are blocked for an hour, except for a webmail server, an allowlisted source and an
// unblocked one. The evidence does not name the account.
func TestBruteForceSourcesAreBlocked(t *testing.T) {
	t.Parallel()
	const webmail, allowed, unblocked = "198.18.0.1", "198.18.1.1", "198.18.2.1"
	agent := agenttest.New(t)
	agent.Table.SetNever([]block.Never{{Prefix: netip.MustParsePrefix(allowed + "/32"), Rule: "allow"}}, time.Now())
	now := time.Now()
	if _, err := agent.Table.Apply(block.Entry{Prefix: netip.MustParsePrefix(unblocked + "/32"), Kind: block.Clear, Until: now.Add(time.Hour)}, now); err != nil {
		t.Fatal(err)
	}
	var log agenttest.MailLog
	for i := range 40 {
		log.Login(now.Add(-time.Hour), fmt.Sprintf("user%d@example.org", i), webmail)
	}
	log.Login(now.Add(-time.Hour), "anna@example.org", "203.0.113.7")
	log.DistributedBruteForce(now, "anna@example.org", 500)
	agent.ProcessLog(&log)
	// 198.18.0.2 gets more attempts, because users log in from its network.
	if n := agent.Table.Count(time.Now()).Blocks; n != 500-4 {
		t.Errorf("%d blocks", n)
	}
	w, err := agent.Server.Why(netip.MustParsePrefix("198.18.9.1/32"))
	if b := w.Decision.By; err != nil || b == nil || b.Cause != block.AuthBrute || b.Scope != block.ScopeAll || b.Until.Sub(now) > time.Hour+time.Second {
		t.Fatalf("%+v, %v", w.Decision, err)
	}
	if !strings.HasSuffix(w.Words, "because it failed to log in to an account that is under attack") || !strings.Contains(w.Evidence.Words, "1 failed login (1 name), distributed brute force on one account from about ") || strings.Contains(fmt.Sprintf("%+v %+v", w, w.Evidence), "anna") {
		t.Errorf("%+v", w)
	}
	for _, a := range []string{webmail, allowed, unblocked} {
		if agent.Table.Decide(netip.MustParsePrefix(a+"/32"), time.Now()).Drop {
			t.Errorf("%s is blocked", a)
		}
	}
	warnings := map[string]string{}
	agent.Accounts.Status(nil, warnings)
	if !strings.Contains(warnings["accounts guessed"], "anna@example.org (from about ") {
		t.Errorf("%q", warnings)
	}
}

// Another node blocks a source after one failed login. Users log in here from its network, so it is exempt until it has
// used up its attempts here. Other blocks of that node apply.
func TestUserNetworkIsExemptFromRemoteLoginBlock(t *testing.T) {
	t.Parallel()
	agent := agenttest.New(t, agenttest.Config(func(c *config.Config) { c.Cluster = &config.Cluster{Name: "test"} }))
	now := time.Now()
	var log agenttest.MailLog
	log.Login(now, "anna@example.org", "203.0.113.7")
	agent.ProcessLog(&log)
	e := func(source string, duration time.Duration) *block.Entry {
		return &block.Entry{
			Origin: "mx2",
			Kind:   block.Block,
			Cause:  block.AuthBrute,
			Prefix: netip.MustParsePrefix(source),
			Since:  now,
			Until:  now.Add(duration),
		}
	}
	for _, c := range []struct {
		entry *block.Entry
		want  bool
	}{{e("203.0.113.9/32", time.Hour), true}, {e("203.0.113.10/32", 72*time.Hour), false}, {e("198.18.0.1/32", time.Hour), false}} {
		var effects engine.Effects
		agent.Engine.Step(&engine.Clock{Now: now}, engine.PeerEntries{*c.entry}, &effects)
		if got := len(effects.PeerBlocks) == 0; got != c.want {
			t.Errorf("%s until %s: %v", c.entry.Prefix, c.entry.Until, got)
		}
	}
	agent.AllowlistRules.Refresh(t.Context(), false)
	log.DistributedBruteForce(now, "berta@example.org", 100)
	for range 5 {
		log.FailedLogin(now, "berta@example.org", "203.0.113.9")
	}
	agent.ProcessLog(&log)
	if rules := agent.Engine.Exemptions(now); len(rules) != 0 {
		t.Errorf("exemptions after the last attempt = %v, want none", rules)
	}
	agent.AllowlistRules.Refresh(t.Context(), false)
	log.FailedLogin(now, "berta@example.org", "203.0.113.9")
	agent.ProcessLog(&log)
	if !agent.Table.Decide(netip.MustParsePrefix("203.0.113.9/32"), time.Now()).Drop {
		t.Error("the source is not blocked after its exemption ended")
	}
}
