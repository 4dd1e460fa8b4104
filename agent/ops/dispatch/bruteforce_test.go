package dispatch_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// Sources in a brute-force attack are blocked for an hour, except for a webmail server, an allowlisted source and an
// unblocked one. The evidence does not name the account.
func TestBruteForceSourcesAreBlocked(t *testing.T) {
	t.Parallel()
	const webmail, allowed, unblocked = "198.18.0.1", "198.18.1.1", "198.18.2.1"
	agent := agenttest.New(t)
	agent.Table.SetNever([]block.Never{{Prefix: netip.MustParsePrefix(allowed + "/32"), Rule: "allow"}}, time.Now())
	now := time.Now()
	unblock := block.Entry{
		Prefix: netip.MustParsePrefix(unblocked + "/32"),
		Kind:   block.Clear,
		Until:  now.Add(time.Hour),
	}
	if _, err := agent.Table.Apply(unblock, now); err != nil {
		t.Fatal(err)
	}

	// Forty users log in through the webmail server. Then 198.18.0.1, 198.18.1.1 and so on each guess one password.
	const attackers = 500
	var log agenttest.MailLog
	for i := range 40 {
		log.Login(now.Add(-time.Hour), fmt.Sprintf("user%d@example.org", i), webmail)
	}
	log.Login(now.Add(-time.Hour), "anna@example.org", "203.0.113.7")
	log.DistributedBruteForce(now, "anna@example.org", attackers)
	agent.ProcessLog(&log)

	// The fourth source that is not blocked is 198.18.0.2: it gets more attempts, since users log in from its network.
	if got, want := agent.Table.Count(time.Now()).Blocks, attackers-4; got != want {
		t.Errorf("%d blocks, want %d", got, want)
	}
	for _, addr := range []string{webmail, allowed, unblocked} {
		if agent.Drops(addr) {
			t.Errorf("%s is blocked, want it to be exempt", addr)
		}
	}

	why, err := agent.Server.Why(netip.MustParsePrefix("198.18.9.1/32"))
	if err != nil {
		t.Fatalf("Why: %v", err)
	}
	by := why.Decision.By
	if by == nil || by.Cause != block.AuthBrute || by.Scope != block.ScopeAll {
		t.Fatalf("an attacker is blocked by %+v, want a block of all ports for brute force", by)
	}
	if d := time.Until(by.Until); d > time.Hour {
		t.Errorf("the block lasts for %v, want 1h", d)
	}

	if want := "because it failed to log in to an account that is under attack"; !strings.HasSuffix(why.Words, want) {
		t.Errorf("Why = %q, want it to end with %q", why.Words, want)
	}
	wantContains(t, "evidence", why.Evidence.Words,
		"1 failed login (1 name), distributed brute force on one account from about ")
	if all := fmt.Sprintf("%+v %+v", why, why.Evidence); strings.Contains(all, "anna") {
		t.Errorf("Why reveals the account's name: %s", all)
	}

	warnings := map[string]string{}
	agent.Accounts.Status(new(control.Status), warnings)
	wantContains(t, "warning", warnings["accounts guessed"], "anna@example.org (from about ")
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

	for _, tt := range []struct {
		prefix     string
		duration   time.Duration
		wantExempt bool
	}{
		{"203.0.113.9/32", time.Hour, true},        // in the user's network, blocked briefly for one failed login
		{"203.0.113.10/32", 72 * time.Hour, false}, // in the user's network, with an ordinary block
		{"198.18.0.1/32", time.Hour, false},        // in another network
	} {
		entry := block.Entry{
			Origin: "mx2",
			Kind:   block.Block,
			Cause:  block.AuthBrute,
			Prefix: netip.MustParsePrefix(tt.prefix),
			Since:  now,
			Until:  now.Add(tt.duration),
		}
		var effects engine.Effects
		agent.Engine.Step(&engine.Clock{Now: now}, engine.PeerEntries{entry}, &effects)

		if got := len(effects.PeerBlocks) == 0; got != tt.wantExempt {
			t.Errorf("peer blocks %s for %v: exempt = %t, want %t", tt.prefix, tt.duration, got, tt.wantExempt)
		}
	}

	// The exempt source uses up its attempts on an account that is under attack.
	const attempts, withoutPostconf = 5, false
	agent.AllowlistRules.Refresh(t.Context(), withoutPostconf)
	log.DistributedBruteForce(now, "berta@example.org", 100)
	for range attempts {
		log.FailedLogin(now, "berta@example.org", "203.0.113.9")
	}
	agent.ProcessLog(&log)
	if rules := agent.Engine.Exemptions(now); len(rules) != 0 {
		t.Errorf("exemptions after the last attempt = %v, want none", rules)
	}

	// Its next failed login blocks it.
	agent.AllowlistRules.Refresh(t.Context(), withoutPostconf)
	log.FailedLogin(now, "berta@example.org", "203.0.113.9")
	agent.ProcessLog(&log)
	if !agent.Drops("203.0.113.9") {
		t.Error("the source is not blocked after its exemption ended")
	}
}
