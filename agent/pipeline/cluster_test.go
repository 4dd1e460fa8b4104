package pipeline_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
)

// asMember returns an Option that makes the agent a member of a cluster on the loopback interface.
func asMember(t *testing.T, name string, peers ...string) agenttest.Option {
	keyFile := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(keyFile, []byte(agenttest.ClusterKey+"\n"), 0o600))
	return func(o *wiring.Options) {
		o.Node = name
		o.Config.Cluster = &config.Cluster{Name: name, Bind: "127.0.0.1:0", KeyFile: keyFile, Peers: peers}
	}
}

// startMember returns a running member and its gossip address.
func startMember(t *testing.T, options ...agenttest.Option) (a *agenttest.Agent, addr string) {
	a = agenttest.New(t, options...)
	runMembership := func(ctx context.Context) { _ = a.Cluster.RunMembership(ctx, a.RespondToPeer) }
	agenttest.Go(t, a.Cluster.RunReplication, runMembership)

	agenttest.Eventually(t, a.Node+" is listening", func() bool {
		conn, err := a.Cluster.Gossip()
		if err == nil {
			addr = fmt.Sprint(conn.Addr())
		}
		return err == nil
	})
	return a, addr
}

func TestVerdictWaitsForPeers(t *testing.T) {
	simulate(t, func(t *testing.T, s *simulation) {
		s.takeSignals()
		s.Driver.Submit(engine.PeersAlive(true))
		wantEqual(t, "the signals after the first contact", s.takeSignals(), []string{"RulesChanged"})

		agenttest.Go(t, s.Cluster.RunDeferredVerdicts)
		s.attack(clientIP)
		checkBlocked(t, s.Agent, "while the peers may reply", clientIP, false)
		synctest.Wait()
		wantEqual(t, "the signals for sending the score", s.takeSignals(), []string{"NewEntries"})

		advance(10 * time.Second)
		checkBlocked(t, s.Agent, "without a reply", clientIP, true)
	}, asMember(t, "mx1"))
}

func TestPeerLearnsAboutClients(t *testing.T) {
	t.Parallel()
	mx1, addr := startMember(t, asMember(t, "mx1"))
	mx2, _ := startMember(t, asMember(t, "mx2", addr))

	// The exchange at the first contact may include the first client, but the second needs its own messages.
	for _, client := range []string{"203.0.113.4", "198.51.100.4"} {
		var log agenttest.MailLog
		log.Login(time.Now(), "anna@example.org", client)
		mx1.ProcessLog(&log)
		agenttest.Eventually(t, "mx2 knows "+client, func() bool {
			return mx2.History.Activity(netip.MustParseAddr(client), time.Now()).IsKnownSender()
		})
	}
	agenttest.Eventually(t, "mx2 gives credit for the login", func() bool {
		_, isScored := mx2.LookupScore(netip.MustParseAddr("198.51.100.4"), time.Now())
		return isScored
	})
}

func TestAbuseReporterAsksPeersAboutClient(t *testing.T) {
	t.Parallel()
	mx1, addr := startMember(t, asMember(t, "mx1"))
	mx2, _ := startMember(t, asMember(t, "mx2", addr))
	isKnown := func(client string) bool {
		return mx2.AbuseReporter.IsKnownToPeer(t.Context(), netip.MustParseAddr(client))
	}

	var log agenttest.MailLog
	log.Login(time.Now(), "anna@example.org", "2001:db8:7::4")
	mx1.ProcessLog(&log)
	mx1.ScoreDeliveries("203.0.113.4", 1, time.Now())
	mx1.ProcessDictionaryAttack("198.51.100.4", 5)

	for _, client := range []string{"2001:db8:7::4", "203.0.113.4"} {
		agenttest.Eventually(t, "mx1 says that it knows "+client, func() bool { return isKnown(client) })
	}
	wantEqual(t, "whether mx1 knows the attacker", isKnown("198.51.100.4"), false)
}

func TestOnlyPeersWithSameListsShareRechecks(t *testing.T) {
	t.Parallel()
	mx3, addr := startMember(t, asMember(t, "mx3"), withLists(newList(listZone)))
	startMember(t, asMember(t, "mx2", addr))
	startMember(t, asMember(t, "mx1", addr), withLists(newList(listZone)))
	agenttest.Eventually(t, "both peers have joined", func() bool { return len(mx3.Cluster.RecheckingPeers()) == 2 })

	var nodes []string
	agenttest.Eventually(t, "a peer shares the rechecks", func() bool {
		nodes = mx3.Pipeline.RecheckSharers(t.Context())
		return len(nodes) > 1
	})
	wantEqual(t, "the nodes that share the rechecks", nodes, []string{"mx1", "mx3"})
}

func TestBlockOfLivePeerIsNotRechecked(t *testing.T) {
	t.Parallel()
	dns := newMemoryDNS()
	useDNS := func(o *wiring.Options) { o.Resolver = dns.newResolver(t) }
	mx1, addr := startMember(t, asMember(t, "mx1"), withLists(newList(listZone)), useDNS)
	startMember(t, asMember(t, "mx2", addr))
	mx1.RunLookups(t)

	s := simulation{Agent: mx1, t: t}
	s.apply(newBlock(clientPrefix, block.DNSBL))
	s.receive(newBlock(netip.MustParsePrefix(otherIP+"/32"), block.DNSBL))
	agenttest.Eventually(t, "mx2 has joined", func() bool { return len(mx1.Cluster.RecheckingPeers()) == 1 })

	agenttest.Eventually(t, "mx1 rechecks its own block", func() bool {
		mx1.Pipeline.RecheckBlocks(t.Context())
		return dns.wasQueried(listName(clientIP))
	})
	wantEqual(t, "a query for the block of mx2", dns.wasQueried(listName(otherIP)), false)
}
