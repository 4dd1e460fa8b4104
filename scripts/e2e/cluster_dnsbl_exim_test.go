//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// eximZENConfig makes Exim reject the clients that zenZone lists, unless they have logged in.
const eximZENConfig = `
begin acl
acl_check_rcpt:
  accept  authenticated = *
  deny    dnslists = ` + zenZone + `
          message = $sender_host_address is listed at $dnslist_domain
  require domains = +local_domains
  require verify = recipient
  accept
`

// TestEximClusterFollowsDNSBLRule has two nodes with Exim and rbldnsd, and a user who sends on port 587. With and
// without dns.lists, both nodes block a fast bot, neither blocks a listed partner, and a new sender delivers in the
// first trial after its delisting.
func TestEximClusterFollowsDNSBLRule(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	runFirst(t)
	fastAgentDir := buildWithTimeScale(t, 1800) // three hours take six seconds

	for name, config := range map[string]string{
		"no dns section": "# dns: is not set\n", // keeps writeConfig from adding the section
		"dns.lists":      "dns: {lists: [{zone: " + zenZone + "}]}\n",
	} {
		t.Run(name, func(t *testing.T) { testEximCluster(t, fastAgentDir, config) })
	}
}

func testEximCluster(t *testing.T, agentDir, config string) {
	c := startCluster(t, clusterOptions{unusedHosts: 2})
	bot := c.nextSource()
	partner := c.nextSource()
	sender := c.nextSource()
	for range 2 {
		c.addEximMember(config).binDir = agentDir
	}
	origin, peer := c.nodes[0], c.nodes[1]

	setCSS := c.serveZEN(bot)
	c.startAll(c.nodes...)
	c.awaitMembership(c.nodes...)

	// The user sends mail, and so does the partner before it is listed.
	submission := lab.LegitimateOptions{Talk: longTimeouts, User: "user1@example.org", Password: "secret"}
	for _, r := range c.nodes {
		r.mustDeliver(lab.Legitimate4, r.port(587), submission)
		r.mustDeliver(partner, r.port(25), lab.LegitimateOptions{Talk: longTimeouts})
		r.awaitLogRead()
	}
	setCSS(partner, sender)

	// A node learns from such a rejection that its Exim uses the list.
	for _, r := range c.nodes {
		r.awaitZENCodes(partner, 1)
		r.awaitZENCodes(bot, 2)
		r.runRejectedSession(zenZone, partner)
	}
	origin.runRejectedSession(zenZone, sender)

	// The bot connects to one node, and is blocked on both.
	start := time.Now()
	stopBot := origin.startFastBot(bot)
	defer stopBot()
	for _, r := range c.nodes {
		expectCause(t, r.awaitBlock(bot), block.DNSBL)
	}
	elapsed := time.Since(start).Round(100 * time.Millisecond)
	stopBot()

	rejections := origin.countDNSBLRejections(zenZone, bot)
	t.Logf("both nodes block the bot after %v and %d rejections", elapsed, rejections)
	if want := 30 * fastBotRate; rejections > want {
		t.Errorf("the bot was rejected %d times, want at most the %d of 30 seconds", rejections, want)
	}
	c.awaitDropped(c.nodes, bot)

	// A second session blocks the new sender, but not the partner.
	for _, r := range c.nodes {
		r.expectNotBlocked("after one session", sender)
		r.runRejectedSession(zenZone, partner)
		r.mustDeliver(lab.Legitimate4, r.port(587), submission)
	}
	origin.runRejectedSession(zenZone, sender)
	for _, r := range c.nodes {
		if left := time.Until(r.awaitBlock(sender).Decision.Until).Round(time.Hour); left != 72*time.Hour {
			t.Errorf("%s blocks the sender for %v, want three days", r.host.Name(), left)
		}
	}

	// After its delisting, the sender delivers to the node that did not make the block.
	setCSS(partner)
	peer.awaitZENCodes(sender, 0)
	peer.awaitTrial(sender)
	peer.mustDeliver(sender, peer.port(25), lab.LegitimateOptions{Talk: longTimeouts, Body: "delisted"})
	peer.eventually("the message is in the mailbox", func() bool {
		return strings.Contains(peer.mta.(*lab.Daemon).Inbox(), "delisted")
	})

	for _, r := range c.nodes {
		r.eventually("the block is lifted", func() bool { return !r.why(sender).Decision.Drop })
		r.expectNoBlockEntry("at the end", partner, lab.Legitimate4)
		r.awaitBlock(bot)
	}
	c.awaitNotDropped(c.nodes, sender, partner)
}

// addEximMember creates a node that runs Exim with eximZENConfig. Its agent finds Exim's resolver in a private
// /etc/resolv.conf, and so needs no dns section.
func (c *cluster) addEximMember(config string) *rig {
	t := c.t
	t.Helper()
	work := filepath.Join(c.dir, fmt.Sprint("exim", len(c.nodes)))
	r := c.addMember(fmt.Sprintf("logs: [{file: %q}]\n", filepath.Join(work, eximLog)) + config)

	options := lab.Options{Resolver: mtaResolver, Extra: eximZENConfig}
	exim, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, requireRootFS(t, lab.KindExim), work, options)
	mustSucceed(t, err)
	r.mta = exim

	resolvConf := filepath.Join(r.dir, "resolv.conf")
	mustSucceed(t, os.WriteFile(resolvConf, []byte("nameserver "+mtaResolver+"\n"), 0o644))
	const script = `mount --bind "$0" /etc/resolv.conf; exec "$@"`
	r.commandPrefix = []string{"unshare", "--mount", "sh", "-ec", script, resolvConf}
	return r
}

// serveZEN serves zenZone on each node, with the bot on the XBL and the PBL. setCSS replaces the clients on the CSS.
func (c *cluster) serveZEN(bot netip.Addr) (setCSS func(clients ...netip.Addr)) {
	c.t.Helper()
	botEntries := ip4set("127.0.0.4", bot) + ip4set("127.0.0.11", bot)
	var updates []func(zone, entries string)
	for _, r := range c.nodes {
		updates = append(updates, r.serveRBLDNSD(map[string]string{zenZone: botEntries}))
	}

	return func(clients ...netip.Addr) {
		for _, update := range updates {
			update(zenZone, botEntries+ip4set("127.0.0.3", clients...))
		}
	}
}

// awaitZENCodes waits until zenZone has n return codes for an IPv4 address.
func (r *rig) awaitZENCodes(a netip.Addr, n int) {
	r.t.Helper()
	octets := a.As4()
	query := fmt.Sprintf("%d.%d.%d.%d.%s", octets[3], octets[2], octets[1], octets[0], zenZone)
	r.eventually(fmt.Sprintf("the DNSBL has %d codes for %s", n, a), func() bool {
		answer, err := lab.Dig(r.host, requireRootFS(r.t, lab.KindDNS), "@"+mtaResolver, "+short", query)
		return err == nil && len(strings.Fields(answer)) == n
	})
}

const fastBotRate = 4 // connections per second

// startFastBot opens sessions with one recipient each, until stop is called.
func (r *rig) startFastBot(from netip.Addr) (stop func()) {
	commands := []string{"EHLO bot.example.net", "MAIL FROM:<bot@example.net>", "RCPT TO:<user2@example.org>", "QUIT"}
	ctx, cancel := context.WithCancel(r.t.Context())

	var sessions sync.WaitGroup
	sessions.Go(func() {
		for tick := time.Tick(time.Second / fastBotRate); ctx.Err() == nil; <-tick {
			sessions.Go(func() { lab.SendCommands(ctx, r.topology.Net, from, r.port(25), lab.Talk{}, commands) })
		}
	})

	return func() {
		cancel()
		sessions.Wait()
	}
}
