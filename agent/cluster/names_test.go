package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/cluster"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/gossip"
)

const partnerServer = "198.18.0.1"

// newClusterWithPartner returns a cluster whose DNS server has the records of partner.test.
func newClusterWithPartner(t *testing.T) *agenttest.Cluster {
	dns, resolver, _ := resolvetest.Serve(t)
	dns.Set("partner.test.", "TXT", `"v=spf1 ip4:`+partnerServer+` -all"`)
	dns.Set("provider.test.", "TXT", `"v=spf1 ip4:198.18.4.0/24 -all"`)
	dns.Set("mx.partner.test.", "A", partnerServer)
	dns.Set(resolvetest.ReverseName(t, partnerServer), "PTR", "mx.partner.test.")

	return agenttest.NewCluster(t, func(ctx context.Context, cfg *config.Config, log *slog.Logger) error {
		cfg.DNS.Resolvers = []netip.AddrPort{resolvetest.Addr(resolver)}
		return daemon.Serve(ctx, cfg, log)
	})
}

// awaitNameChange repeats a change until its confirmation contains text. A busy peer may miss a deadline.
func awaitNameChange(n *agenttest.Node, rule, text string) (done control.Done) {
	n.Await("the confirmation says: "+text, func() bool {
		done = control.Done{}
		n.Post("/v1/allow", control.BlockRequest{Prefix: rule, Reason: "ticket 4711"}, &done)
		return strings.HasSuffix(done.Cluster.String(), text)
	})
	return done
}

func TestNameEndsBlockOnPeer(t *testing.T) {
	t.Parallel()
	c := newClusterWithPartner(t)
	mx1 := c.NewNode(defaultConfig)
	mx1.ShareBlocks = new(false)
	mx1.Start()
	mx2 := c.Add(defaultConfig)
	c.AwaitMembers()
	mx1.LogDictionaryAttack(partnerServer, enoughToBlock)
	mx1.AwaitRule(partnerServer, block.RuleBlock)

	for _, rule := range []string{"spf:partner.test", "host:mx.partner.test", "domain:partner.test"} {
		awaitNameChange(mx2, rule, "confirmed by 1 of 1 peer")
		if mx1.Why(partnerServer).Decision.Drop {
			t.Errorf("%s is confirmed, but the peer still blocks its client", rule)
		}
		if got := mx1.Status().Senders; len(got) != 1 || got[0].Origin != "mx2" || got[0].Reason != "ticket 4711" {
			t.Errorf("the peer lists %+v, want %s with its node and reason", got, rule)
		}

		// Any node can remove the entry.
		mx1.Post("/v1/disallow", control.BlockRequest{Prefix: rule}, new(control.Done))
		mx1.AwaitRule(partnerServer, block.RuleBlock)
		mx2.Await("the entry is removed", func() bool { return len(mx2.Status().Senders) == 0 })
	}

	// A manual block overrides the entry.
	mx1.Block(partnerServer)
	awaitNameChange(mx2, "spf:partner.test", "mx1, where a client of the entry may be blocked")
}

func TestNamesFollowSuspensionAndReachLateNode(t *testing.T) {
	t.Parallel()
	c := newClusterWithPartner(t)
	mx1 := c.Add(defaultConfig)
	mx2 := c.Add(defaultConfig)
	c.AwaitMembers()
	mx2.LogDictionaryAttack(partnerServer, enoughToBlock)
	mx2.AwaitRule(partnerServer, block.RuleBlock)

	mx2.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: "mx1"}, new(control.Done))
	done := awaitNameChange(mx1, "domain:partner.test", cluster.DescribeSuspension("mx1"))
	if done.Cluster.Confirmed != 0 {
		t.Errorf("the confirmation is %v, want none", done.Cluster)
	}

	mx2.Stop()
	mx2.Start()
	if got := mx2.Status().Senders; len(got) > 0 {
		t.Errorf("after a restart, the entries are %+v, want none of a suspended peer", got)
	}

	mx2.Post("/v1/origin", control.OriginRequest{Do: "resume", Node: "mx1"}, new(control.Done))
	mx2.AwaitRule(partnerServer, block.RuleSender)

	mx1.Stop()
	mx3 := c.Add(defaultConfig)
	mx3.Await("the entry has arrived", func() bool { return len(mx3.Status().Senders) == 1 })
}

func newNamedAgent(t *testing.T, name string) *agenttest.Agent {
	return agenttest.New(t, func(o *wiring.Options) { o.Node = name })
}

var errPartition = errors.New("partition")

// exchangeNames runs an exchange that loses the connection after maxRequests requests.
func exchangeNames(t *testing.T, from, to *agenttest.Agent, maxRequests int) {
	t.Helper()
	x := cluster.NameExchange{Cluster: from.Cluster, Records: from.AllowlistRegistry.Names, Entries: from.DNSAllowlist}
	err := x.ExchangeThrough(to.Options.Node, func(request []byte) ([]byte, error) {
		if maxRequests == 0 {
			return nil, errPartition
		}
		maxRequests--

		response := to.RespondToPeer(t.Context(), from.Options.Node, request)
		if size := max(len(request), len(response)); size > gossip.MaxQuery {
			t.Errorf("a message has %d bytes, want at most %d", size, gossip.MaxQuery)
		}
		return response, nil
	})
	if err != nil && !errors.Is(err, errPartition) {
		t.Fatalf("exchange: %v", err)
	}
}

const unlimitedRequests = 1000

// listReasons returns the reason of each DNS-based entry, by rule.
func listReasons(agent *agenttest.Agent) map[string]string {
	reasons := map[string]string{}
	for _, entry := range agent.DNSAllowlist.List() {
		reasons[entry.Rule] = entry.Reason
	}
	return reasons
}

// After any sequence of changes, partitions and crashes, all nodes have the outcome of the last change of each rule.
func TestNamesConverge(t *testing.T) {
	t.Parallel()
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { testNamesConverge(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

func testNamesConverge(t *testing.T, random *rand.Rand) {
	nodes := []*agenttest.Agent{newNamedAgent(t, "mx1"), newNamedAgent(t, "mx2"), newNamedAgent(t, "mx3")}
	want := map[string]string{}
	isolated := -1

	for step := range 50 {
		i := random.IntN(len(nodes))
		node := nodes[i]
		rule := fmt.Sprintf("domain:d%d.test", random.IntN(5))
		time.Sleep(time.Millisecond) // the timestamps of different nodes are ordered by the millisecond

		switch action := random.IntN(12); {
		case action < 4:
			const forever = true
			want[rule] = fmt.Sprint("step ", step)
			if _, err := node.Server.AllowName(t.Context(), "root", rule, 0, forever, want[rule]); err != nil {
				t.Fatalf("AllowName(%s): %v", rule, err)
			}
		case action < 7:
			_, isListed := listReasons(node)[rule]
			if _, err := node.Server.DisallowName("root", rule); (err == nil) != isListed {
				t.Fatalf("DisallowName(%s) = %v, but the entry is listed: %t", rule, err, isListed)
			}
			if isListed {
				delete(want, rule)
			}
		case action < 10:
			peer := (i + 1 + random.IntN(2)) % len(nodes)
			if i != isolated && peer != isolated {
				exchangeNames(t, node, nodes[peer], 1+random.IntN(2))
			}
		case action < 11:
			isolated = random.IntN(len(nodes)+1) - 1
		default:
			node.AllowlistRegistry.Prune(node.DNSAllowlist, time.Now())
			nodes[i] = node.Restart(t)
		}
	}

	for _, peer := range []int{1, 2, 1} {
		exchangeNames(t, nodes[0], nodes[peer], unlimitedRequests)
	}
	for _, node := range nodes {
		if diff := cmp.Diff(want, listReasons(node)); diff != "" {
			t.Errorf("entries of %s mismatch (-want +got):\n%s", node.Options.Node, diff)
		}
	}
}

func TestImportedNamesReachPeerInPages(t *testing.T) {
	t.Parallel()
	const count = 300
	mx1, mx2, mx3 := newNamedAgent(t, "mx1"), newNamedAgent(t, "mx2"), newNamedAgent(t, "mx3")

	want := control.Sender{
		By:     "anna",
		Origin: "mx1",
		Reason: strings.Repeat("<", 500), // takes six times the space in JSON
		Since:  time.Now().Add(-time.Hour).UTC(),
		Until:  time.Now().Add(time.Hour).UTC(),
	}
	for i := range count {
		want.Rule = fmt.Sprintf("spf:d%d.test", i) // does not resolve
		if err := mx1.Server.ImportName("root", want); err != nil {
			t.Fatalf("ImportName(%s): %v", want.Rule, err)
		}
	}

	exchangeNames(t, mx1, mx2, unlimitedRequests) // sends the records
	exchangeNames(t, mx3, mx2, unlimitedRequests) // fetches them
	for _, node := range []*agenttest.Agent{mx1, mx2, mx3} {
		list := node.DNSAllowlist.List()
		if len(list) != count {
			t.Fatalf("%s lists %d entries, want %d", node.Options.Node, len(list), count)
		}

		got := list[slices.IndexFunc(list, func(entry control.Sender) bool { return entry.Rule == want.Rule })]
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("entry on %s mismatch (-want +got):\n%s", node.Options.Node, diff)
		}
	}
}
