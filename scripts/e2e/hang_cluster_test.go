//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// botDomain is the domain of the bots' host names, such as 198.18.0.1.dsl.example.net.
const botDomain = ".dsl.example.net."

// TestNoHangUnderWavesOfBots attacks two nodes with Exim for 20 minutes, while an operator runs commands. The bots have
// reverse DNS, so their rejections are held. They become due in the pause after each wave, while the logs are quiet.
func TestNoHangUnderWavesOfBots(t *testing.T) {
	testenv.Require(t, testenv.Long)
	const (
		waves        = 10 // with more, a /24 would have enough bots to be blocked as a whole
		botsPerWave  = 300
		waveInterval = 2 * time.Minute
	)

	c := startCluster(t, clusterOptions{unusedHosts: 2})
	for range 2 {
		c.addEximMemberWithReverseDNS()
	}
	c.startAll(c.nodes...)
	c.awaitMembership(c.nodes...)

	var startTimes []time.Time
	var operators []func()
	for i, r := range c.nodes {
		startTimes = append(startTimes, r.status().Started)
		stop := r.startOperator(fmt.Sprint("203.0.113.", 200+i), fmt.Sprint("203.0.113.", 210+i))
		defer stop()
		operators = append(operators, stop)
	}

	// Each wave attacks one node, and both nodes must block its bots.
	allBots := lab.Sources(lab.Attack4, waves*botsPerWave)
	for wave, bots := range slices.Collect(slices.Chunk(allBots, botsPerWave)) {
		start := time.Now()
		target := c.nodes[wave%len(c.nodes)]
		rejected := target.attackInWave(bots)
		attackTime := time.Since(start)

		c.awaitOwnBlocks(bots)
		t.Logf("wave %d: %s rejected %d recipients in %s; both nodes block all %d bots after %s", wave+1,
			target.host.Name(), rejected, attackTime.Round(time.Second), len(bots), time.Since(start).Round(time.Second))
		time.Sleep(time.Until(start.Add(waveInterval)))
	}
	for _, stop := range operators {
		stop()
	}

	c.awaitOwnBlocks(allBots)
	c.awaitDropped(c.nodes, allBots[0], allBots[len(allBots)-1])
	for i, r := range c.nodes {
		if started := r.status().Started; !started.Equal(startTimes[i]) {
			t.Errorf("the agent of %s has restarted at %s, want no restart", r.host.Name(), started)
		}
		if !strings.Contains(readFile(t, r.mta.LogPath()), strings.TrimSuffix(botDomain, ".")) {
			t.Errorf("the log of %s's Exim has no host name of a bot", r.host.Name())
		}
		r.expectDelivery(lab.Legitimate4, r.port(25), lab.LegitimateOptions{Talk: longTimeouts})
	}
}

// addEximMemberWithReverseDNS creates a node whose Exim looks up the name of each client, as it does by default.
func (c *cluster) addEximMemberWithReverseDNS() {
	t := c.t
	t.Helper()
	work := filepath.Join(c.dir, fmt.Sprint("exim", len(c.nodes)))
	const config = "logs: [{file: %q}]\ndns: {resolvers: [%s]}\n"
	r := c.addMember(fmt.Sprintf(config, filepath.Join(work, eximLog), mtaResolver))
	r.serveDNS(mtaResolver+":53", dns.HandlerFunc(answerWithBotNames))

	options := lab.Options{Resolver: mtaResolver, Extra: "host_lookup = *\n"}
	exim, err := lab.StartDaemon(t.Context(), r.host, lab.KindExim, requireRootFS(t, lab.KindExim), work, options)
	mustSucceed(t, err)
	r.mta = exim
}

// answerWithBotNames gives every IPv4 address a name in botDomain that resolves to the address.
func answerWithBotNames(w dns.ResponseWriter, query *dns.Msg) {
	question := query.Question[0]
	reversed, isReverseName := strings.CutSuffix(question.Name, ".in-addr.arpa.")
	address, isBotName := strings.CutSuffix(question.Name, botDomain)

	reply := new(dns.Msg).SetReply(query)
	reply.RecursionAvailable = true
	var record dns.RR
	switch {
	case isReverseName && question.Qtype == dns.TypePTR:
		octets := strings.Split(reversed, ".")
		slices.Reverse(octets)
		record, _ = dns.NewRR(question.Name + " 300 PTR " + strings.Join(octets, ".") + botDomain)
	case isBotName && question.Qtype == dns.TypeA:
		record, _ = dns.NewRR(question.Name + " 300 A " + address)
	case !isBotName:
		reply.Rcode = dns.RcodeNameError
	}

	if record != nil {
		reply.Answer = []dns.RR{record}
	}
	_ = w.WriteMsg(reply) // the client retries
}

// attackInWave has each bot guess enough recipients for a block, and returns how many recipients were rejected.
func (r *rig) attackInWave(bots []netip.Addr) (rejected int) {
	const maxSessions = 10 // Exim accepts 20 connections at a time
	options := lab.DictionaryOptions{Talk: longTimeouts, Recipients: 12, PerSession: 12}

	results := make([]lab.Result, len(bots))
	slots := make(chan struct{}, maxSessions)
	var sessions sync.WaitGroup
	for i, bot := range bots {
		slots <- struct{}{}
		sessions.Go(func() {
			results[i] = r.runDictionaryAttack(bot, r.port(25), options)
			<-slots
		})
	}
	sessions.Wait()
	return lab.SumResults(results).Rejected
}

// awaitOwnBlocks waits until every node has a block for each of the addresses. A block of a network does not count.
func (c *cluster) awaitOwnBlocks(addrs []netip.Addr) {
	c.t.Helper()
	for _, r := range c.nodes {
		c.eventually(fmt.Sprintf("%s blocks %d bots", r.host.Name(), len(addrs)), func() bool {
			isBlocked := map[netip.Addr]bool{}
			for _, e := range ctlJSON[control.List](r, "list", "--limit", "0").Entries {
				if e.Entry.Prefix.IsSingleIP() {
					isBlocked[e.Entry.Prefix.Addr()] = true
				}
			}

			isMissing := func(a netip.Addr) bool { return !isBlocked[a] }
			if slices.ContainsFunc(addrs, isMissing) {
				time.Sleep(2 * time.Second) // the list is long, so fetch it rarely
				return false
			}
			return true
		})
	}
}

// startOperator runs commands until stop is called, and checks that each succeeds within its default timeout. Some of
// them block one address and allowlist another, and so make the agent save its state.
func (r *rig) startOperator(toBlock, toAllow string) (stop func()) {
	commands := [][]string{
		{"status"},
		{"block", toBlock},
		{"why", toBlock},
		{"unblock", toBlock},
		{"allow", "add", toAllow},
		{"list"},
		{"allow", "remove", toAllow},
	}
	ctx, cancel := context.WithCancel(r.t.Context())

	var operator sync.WaitGroup
	operator.Go(func() {
		var count int
		var slowest time.Duration
		for ; ctx.Err() == nil; count++ {
			args := commands[count%len(commands)]
			start := time.Now()
			if out, code := r.ctl(args...); code != 0 {
				r.t.Errorf("mxshieldctl %s on %s: exit %d\n%s", strings.Join(args, " "), r.host.Name(), code, out)
				return
			}
			slowest = max(slowest, time.Since(start))
			time.Sleep(500 * time.Millisecond)
		}
		r.t.Logf("%s ran %d commands, the slowest in %s", r.host.Name(), count, slowest.Round(time.Millisecond))
	})

	return func() {
		cancel()
		operator.Wait()
	}
}
