package modeltest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/daemon/wiring"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/gossip/replica"
)

// A node is an agent with the daemon's wiring, and its model. The kernel and the network are simulated. Nodes exchange
// entries, but no scores and no known senders.
type node struct {
	*agenttest.Agent
	model   *model
	world   *world
	dir     string
	filter  filter
	replica *replica.Node
	peer    *node
	inbox   [][]byte
	isDown  bool // the agent does nothing until it is started again

	complaints map[netip.Prefix]engine.Complaints // by source; takes the place of the complaint inbox
}

// start starts the agent, from its state directory if it has run before.
func (n *node) start() {
	t := n.world.t
	var replicaState []byte
	if n.Agent != nil {
		n.DNSAllowlist.Stop()
		n.Flush()
		must(t, n.Save())
		replicaState = n.replica.State()
		must(t, n.State.Close())
	}

	// Construct the agent with the simulated filter and resolver.
	keyFile := filepath.Join(n.dir, "key")
	must(t, os.WriteFile(keyFile, []byte(agenttest.ClusterKey+"\n"), 0o600))
	offMarker, err := control.ReadMarker(n.dir)
	must(t, err)

	n.Agent = agenttest.New(t, agenttest.Resolver(n.world.newResolver()), func(o *wiring.Options) {
		o.Node = n.model.name
		o.Sink = n.filter
		o.OffMarker = offMarker
		o.TuneScores = n.world.tuneScores
		o.Config.StatePath = filepath.Join(n.dir, "state.db")
		if n.world.layout != oneHost {
			o.Config.Cluster = &config.Cluster{Name: o.Node, KeyFile: keyFile}
		}
		o.Config.Notify.Command = "/bin/true" // alerts need a recipient; none is delivered
		o.Config.Allow = n.configuredAllows()
	})

	// The agent has seen its peer, but must not wait for scores, which the simulated network does not carry.
	if n.world.layout == twoNodes {
		n.Engine.RecordSavedPeer()
	}

	// Follow the daemon's startup: load feeds and exemptions, and bring the filter up to date.
	n.Table.SetRejectingLists(n.model.lists, time.Now())
	n.LoadFeeds()
	n.Feeds.FinishLoading(t.Context())
	n.RefreshExemptions(t.Context(), false)
	_, err = n.Table.ResyncEach(n.filter.each, time.Now(), true)
	must(t, err)

	// Connect the agent's table to the simulated network.
	n.replica, err = replica.New(replica.Options{
		Node:  n.model.name,
		Clock: time.Now,
		Rand:  rand.New(rand.NewPCG(1, uint64(time.Now().Unix()))),
		Net:   n,
		Table: n.Table,
		State: replicaState,
		News: func(list []block.Entry) {
			if len(n.Table.Suspended()) == 0 {
				n.Driver.Submit(engine.PeerEntries(list))
			}
		},
		IsKnown: func(p netip.Prefix) bool { return n.History.Activity(p.Addr(), time.Now()).IsKnown() },
	})
	must(t, err)
}

func (n *node) configuredAllows() (list []config.Allow) {
	for p := range n.model.configured {
		list = append(list, config.Allow{Prefix: p})
	}
	return list
}

// maintain does the periodic work of the daemon.
func (n *node) maintain() {
	if n.isDown {
		return
	}

	now := time.Now()
	n.Table.Expire(now)
	n.withPTRLookups(func() { n.Driver.Submit(engine.Tick{}) })
	n.DNSAllowlist.Sync(now)

	select {
	case <-n.RulesChanged:
		n.RefreshExemptions(n.world.t.Context(), false)
	default:
	}
}

// process passes log lines to the agent.
func (n *node) process(log *agenttest.MailLog) { n.withPTRLookups(func() { n.ProcessLog(log) }) }

// withPTRLookups calls f, and waits for the PTR lookups that it causes.
func (n *node) withPTRLookups(f func()) {
	// agenttest.Go would keep memory until the test ends.
	var lookups sync.WaitGroup
	defer lookups.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	lookups.Go(func() { n.PTRLookups.Run(ctx, n.Driver.Submit) })

	n.proveResolver()
	f()
	synctest.Wait()
}

// proveResolver shows the agent that another client has a verified name, as a real site's log does all the time.
// Otherwise the order of two concurrent lookups would decide whether a firewall waits for the next tick, which here can
// be days later.
func (n *node) proveResolver() {
	if n.world.hasNamedClient {
		n.Driver.Submit(engine.PTRResult{
			PTRQuery: engine.PTRQuery{Client: netip.MustParseAddr("192.0.2.98")},
			State:    resolve.StateVerified,
		})
	}
}

// Peers and the following methods implement replica.Net.
func (n *node) Peers() []string {
	if !n.world.isConnected() {
		return nil
	}
	return []string{n.peer.model.name}
}

func (n *node) Send(_ string, msg []byte) bool {
	if n.world.isConnected() {
		n.peer.inbox = append(n.peer.inbox, msg)
	}
	return true
}

func (n *node) Stream(peer string, msg []byte) bool { return n.Send(peer, msg) }
func (n *node) Behind() time.Duration               { return 0 }

// receive handles the messages of the peer, and reports whether there were any.
func (n *node) receive() bool {
	inbox := n.inbox
	n.inbox = nil
	for _, msg := range inbox {
		n.replica.Receive(n.peer.model.name, msg)
	}
	return len(inbox) > 0
}

// A filter holds what the kernel has been told. It implements block.Sink, and outlives the agent like pinned maps.
type filter map[netip.Prefix]block.Enforced

func (f filter) Set(p netip.Prefix, scope uint8, until time.Time) error {
	f[p] = block.Enforced{Prefix: p, Scope: scope, Until: until}
	return nil
}

func (f filter) Remove(p netip.Prefix) error {
	delete(f, p)
	return nil
}

func (f filter) each(yield func(block.Enforced) bool) error {
	for _, rule := range f {
		if !yield(rule) {
			break
		}
	}
	return nil
}

// closedPorts applies the longest prefix that contains a and has not expired.
func (f filter) closedPorts(a netip.Addr) ports {
	for bits := a.BitLen(); bits >= 0; bits-- {
		rule, ok := f[netip.PrefixFrom(a, bits).Masked()]
		if ok && (rule.Until.IsZero() || time.Now().Before(rule.Until)) {
			return portsOf(block.Scope(rule.Scope))
		}
	}
	return noPorts
}

func portsOf(scope block.Scope) ports {
	switch scope {
	case block.ScopeNone:
		return noPorts
	case block.ScopeMX:
		return port25
	case block.ScopeAll:
		return allPorts
	}
	panic(fmt.Sprintf("unexpected scope %v", scope))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
