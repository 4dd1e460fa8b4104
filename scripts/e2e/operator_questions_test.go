//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// expectCtlOutput runs a mxshieldctl command, and checks that its output matches a regular expression.
func (r *rig) expectCtlOutput(command, pattern string) (output string) {
	r.t.Helper()
	output = r.mustCtl(strings.Fields(command)...)
	if !regexp.MustCompile(pattern).MatchString(output) {
		r.t.Errorf("%s on %s: want a match for %q, got:\n%s", command, r.host.Name(), pattern, output)
	}
	return output
}

// TestEverydayQuestionsAreAnsweredByOneCommand runs a cluster in which one node is in a dry run and the other enforces
// blocks. An office, a partner and a bot get blocked, and the test asks what an operator would then ask.
func TestEverydayQuestionsAreAnsweredByOneCommand(t *testing.T) {
	const nodes = 2
	c := newProbationCluster(t, nodes, probationTimeScale, nil)
	dry := c.nodes[0]
	enforcing := c.nodes[1]
	ctx := t.Context()

	restartInDryRun := func(clusterKeys string) {
		dry.stop()
		config := fmt.Sprintf("dry_run: true\nbig_senders: false\nlogs: [{file: %s}]\n", dry.mta.LogPath())
		config += fmt.Sprintf("cluster: {name: %s, key_file: %s/cluster.key%s}\n",
			dry.host.Name(), dry.dir, clusterKeys)
		dry.writeConfig(config)
		dry.start()
		c.awaitMembership(c.nodes...)
	}
	attack := func(from netip.Addr, recipients int) {
		o := lab.DictionaryOptions{Talk: longTimeouts, Recipients: recipients, PerSession: 8} // a dry run drops nothing
		dry.runDictionaryAttack(from, dry.port(25), o)
		dry.awaitBlock(from)
	}
	office := netip.MustParseAddr("198.18.1.1")
	partner := netip.MustParseAddr("198.18.2.1")
	bot := netip.MustParseAddr("198.18.3.1")

	// Who enforces the blocks of a log server?
	restartInDryRun(", share_blocks: true")
	if !dry.logIn(ctx, office, "user1@example.org", "secret") {
		t.Fatal("the office cannot log in before its block")
	}
	dry.guessUntilBlocked(office)
	enforcing.awaitBlock(office)
	dry.expectCtlOutput("why 198.18.1.1", "is BLOCKED .*dropped on "+enforcing.host.Name())

	enforcing.stop() // its filter keeps dropping
	dry.expectCtlOutput("why 198.18.1.1", "is BLOCKED .*dropped on "+enforcing.host.Name())
	enforcing.start()

	// By default, a dry run keeps its blocks to itself.
	restartInDryRun("")
	dry.mustDeliver(partner, dry.port(25), lab.LegitimateOptions{Talk: longTimeouts})
	attack(partner, 24) // its accepted message is a credit, so it needs more recipients than the bot
	attack(bot, 16)

	// What would it have blocked that I care about? The partner has one accepted message, and the office one login.
	const knownClients = `ACCEPTED +LOGINS.*\n` +
		`198\.18\.2\.1 .* 1 +0 .*\n` +
		`198\.18\.1\.1 .* 0 +1 `
	known := dry.expectCtlOutput("list --known", knownClients)
	expectLacks(t, "list --known", known, bot.String())
	dry.expectCtlOutput("why 198.18.2.1", `(?s)would be BLOCKED.*1 message accepted`)

	// A customer cannot log in.
	dry.expectCtlOutput("accounts user1@example.org", `198\.18\.1\.1 is BLOCKED`)
	for _, r := range c.nodes {
		for _, name := range []string{"user1", "user1@example.org"} {
			r.expectCtlOutput("why "+name,
				`logs in from 198\.18\.1\.1, which is BLOCKED(?s:.*)mxshieldctl unblock 198\.18\.1\.1`)
		}
	}

	// The operator unblocks the customer, on both nodes.
	dry.expectCtlOutput("unblock 198.18.1.1", "can log in again")
	enforcing.eventually("the office is unblocked", func() bool { return !enforcing.why(office).Decision.Drop })
	out, _ := enforcing.ctl("why", "user1")
	expectPrefix(t, "why user1 on the peer", out, "No IP address from which")
	expectLacks(t, "why user1 on the peer", out, "error:")
	enforcing.expectNoBlockEntry("on the peer of a dry run", partner, bot)

	// What did it do last week? The first block was made before a restart.
	summary := ctlJSON[control.Summary](dry, "summary")
	if summary.Blocked != 3 {
		t.Errorf("the summary has %d blocked clients, want 3: the office, the partner and the bot", summary.Blocked)
	}
	if summary.Unblocked != 1 {
		t.Errorf("the summary has %d unblocked clients, want 1: the office", summary.Unblocked)
	}
}
