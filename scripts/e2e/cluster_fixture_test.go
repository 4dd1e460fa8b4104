//go:build linux

package e2e

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// clusterTimeout limits waits that depend on memberlist's timers, such as detecting a failed node and its return.
const clusterTimeout = 2 * time.Minute

// cluster is a set of mail hosts on one network segment, each with an agent. Attackers and legitimate senders can reach
// all of them.
type cluster struct {
	t           *testing.T
	topology    *lab.Topology
	dir         string
	key         string // initial cluster key of all nodes
	sourcesUsed int    // number of addresses that nextSource has returned
	nodes       []*rig
}

// clusterOptions describes the cluster that startCluster creates.
type clusterOptions struct {
	nodes       int    // number of nodes to start
	withPostfix int    // how many of the first nodes run Postfix
	unusedHosts int    // number of further mail hosts, for addNode
	config      string // added to the config of each node that is started
}

// startCluster starts a cluster and waits until all of its nodes see each other.
func startCluster(t *testing.T, options clusterOptions) *cluster {
	t.Helper()
	if options.withPostfix > 0 {
		requireRootFS(t, lab.KindPostfix)
	}

	l := newLab(t)
	top, err := l.Cluster(options.nodes + options.unusedHosts)
	if err != nil {
		t.Fatal(err)
	}
	if err := top.Net.StartNXDomainResolver(t.Context(), lab.Router4); err != nil {
		t.Fatal(err)
	}

	config := options.config + fmt.Sprintf("dns: {resolvers: [%s]}\n", lab.Router4)
	c := &cluster{t: t, topology: top, dir: l.Dir(), key: newKey(t)}
	for i := range options.nodes {
		if i < options.withPostfix {
			node := c.addMember(config)
			node.startPostfix(lab.Options{Hostname: fmt.Sprintf("mx%d.example.org", i+1)})
		} else {
			c.addMember(noLogConfig + config)
		}
	}

	c.startAll(c.nodes...)
	c.awaitMembership(c.nodes...)
	return c
}

// startAll starts the agents of nodes concurrently and waits until each responds.
func (c *cluster) startAll(nodes ...*rig) {
	c.t.Helper()
	for _, r := range nodes {
		r.launch()
	}
	for _, r := range nodes {
		r.awaitReady()
	}
}

// newKey generates a cluster key and returns it in the key file format.
func newKey(t *testing.T) string {
	t.Helper()
	out, err := exec.Command(filepath.Join(binDir, "mxshieldctl"), "cluster", "key", "new").Output()
	if err != nil {
		t.Fatalf("mxshieldctl cluster key new: %v", err)
	}
	return string(out)
}

// addMember creates a node that has the cluster's key, without starting its agent.
func (c *cluster) addMember(config string) *rig {
	c.t.Helper()
	return c.addNode(c.key, "", config)
}

// addNode creates a rig on the next unused mail host without starting its agent. It writes a key file unless key is
// empty, and appends clusterKeys to the cluster section of the config.
func (c *cluster) addNode(key, clusterKeys, config string) *rig {
	c.t.Helper()
	i := len(c.nodes)
	name := c.topology.MX[i].Name()
	dir := filepath.Join(c.dir, name)
	if err := os.Mkdir(dir, 0o755); err != nil {
		c.t.Fatal(err)
	}

	section := fmt.Sprintf("cluster:\n  name: %s\n  peers: [%s, %s]\n", name, lab.MXAddr4(0), lab.MXAddr4(1))
	if key != "" {
		path := filepath.Join(dir, "cluster.key")
		if err := os.WriteFile(path, []byte(key), 0o600); err != nil {
			c.t.Fatal(err)
		}
		section += "  key_file: " + path + "\n"
	}
	section += clusterKeys

	r := newRigOnHost(c.t, c.topology, i, dir, section+config)
	c.nodes = append(c.nodes, r)
	return r
}

// sourcePool has the addresses that nextSource hands out. It omits the first 1,000, which tests use directly.
var sourcePool = lab.Sources(lab.Attack4, 60_000)[1000:]

// nextSource returns an address that the test has not used yet, in another /24 than the previous one.
func (c *cluster) nextSource() netip.Addr {
	const stride = 311 // has no common factor with the size of the pool, so no address is repeated
	a := sourcePool[c.sourcesUsed*stride%len(sourcePool)]
	c.sourcesUsed++
	return a
}

// nextSources returns n addresses from nextSource.
func (c *cluster) nextSources(n int) (list []netip.Addr) {
	for range n {
		list = append(list, c.nextSource())
	}
	return list
}

// runSubtest runs part as a subtest. Failures that the cluster or its nodes report meanwhile belong to that subtest.
func (c *cluster) runSubtest(name string, part func()) {
	c.t.Run(name, func(t *testing.T) {
		outer := c.t
		set := func(t *testing.T) {
			c.t = t
			for _, r := range c.nodes {
				r.t = t
			}
		}

		set(t)
		defer set(outer)
		part()
	})
}

// eventually polls ok until it returns true, and fails the test after clusterTimeout.
func (c *cluster) eventually(what string, ok func() bool) {
	c.t.Helper()
	for start := time.Now(); !ok(); time.Sleep(pollInterval(start)) {
		if time.Since(start) > clusterTimeout {
			c.t.Fatalf("timed out after %s waiting until %s", clusterTimeout, what)
		}
	}
}

// awaitMembership waits until each of nodes counts exactly the others as alive.
func (c *cluster) awaitMembership(nodes ...*rig) {
	c.t.Helper()
	for _, r := range nodes {
		c.eventually(fmt.Sprintf("%s sees %d peers", r.host.Name(), len(nodes)-1), func() bool {
			status := r.tryStatus().Cluster
			return status != nil && status.Alive == len(nodes)-1
		})
	}
}

// tryStatus fetches the agent's status without starting mxshieldctl. It returns the zero value if the agent does not
// respond.
func (r *rig) tryStatus() (s control.Status) {
	_ = r.client().Get(r.t.Context(), "/v1/status", nil, &s)
	return s
}

// replicatedEntries returns all of the node's entries that are subject to replication, including expired ones, in a
// fixed order and without node-local fields.
func (r *rig) replicatedEntries() (all []block.Entry) {
	r.t.Helper()
	for _, kind := range []block.Kind{block.Block, block.Allow, block.Clear, block.Disallow} {
		var list control.List
		query := url.Values{"kind": {kind.String()}, "all": {"1"}, "limit": {"0"}}
		err := r.client().Get(r.t.Context(), "/v1/list", query, &list)
		if err != nil {
			r.t.Fatal(err)
		}

		for _, e := range list.Entries {
			if e.Entry.Seq == 0 { // only replicated entries have a sequence number
				continue
			}
			e.Entry.Reason = ""
			all = append(all, e.Entry)
		}
	}

	slices.SortFunc(all, func(a, b block.Entry) int {
		return cmp.Or(cmp.Compare(a.Origin, b.Origin), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.Seq, b.Seq))
	})
	return all
}

// awaitConvergence waits until the nodes have the same entries, and returns those entries.
func (c *cluster) awaitConvergence(nodes ...*rig) (all []block.Entry) {
	c.t.Helper()
	difference := ""
	converged := func() bool {
		all = nodes[0].replicatedEntries()
		for _, r := range nodes[1:] {
			if other := r.replicatedEntries(); !slices.Equal(all, other) {
				difference = describeDifference(nodes[0].host.Name(), all, r.host.Name(), other)
				return false
			}
		}
		return true
	}

	for end := time.Now().Add(clusterTimeout); !converged(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			c.t.Fatalf("after %s the nodes still differ: %s", clusterTimeout, difference)
		}
	}
	return all
}

// describeDifference names the first entry in which the lists of two nodes differ.
func describeDifference(nameA string, a []block.Entry, nameB string, b []block.Entry) string {
	text := fmt.Sprintf("%s has %d entries, %s %d", nameA, len(a), nameB, len(b))
	for _, e := range a {
		if !slices.Contains(b, e) {
			return text + fmt.Sprintf("; an entry of %s is missing or different on %s: %+v", nameA, nameB, e)
		}
	}
	for _, e := range b {
		if !slices.Contains(a, e) {
			return text + fmt.Sprintf("; an entry of %s is missing or different on %s: %+v", nameB, nameA, e)
		}
	}
	return text
}

// smtpAddr returns the node's address on port 25, in the same address family as from.
func (r *rig) smtpAddr(from netip.Addr) netip.AddrPort {
	i := slices.Index(r.topology.MX, r.host)
	if from.Is6() {
		return netip.AddrPortFrom(lab.MXAddr6(i), 25)
	}
	return netip.AddrPortFrom(lab.MXAddr4(i), 25)
}

// isDropping reports whether the node's XDP program drops packets from the address, so that a connection attempt times
// out without even a reset.
func (r *rig) isDropping(from netip.Addr) bool { return r.connectTimesOut(from, r.smtpAddr(from)) }

// awaitDropped waits until every node drops all of the sources.
func (c *cluster) awaitDropped(nodes []*rig, sources ...netip.Addr) {
	c.t.Helper()
	c.awaitDropping(nodes, true, sources...)
}

// awaitNotDropped waits until no node drops any of the sources.
func (c *cluster) awaitNotDropped(nodes []*rig, sources ...netip.Addr) {
	c.t.Helper()
	c.awaitDropping(nodes, false, sources...)
}

// awaitDropping waits until every node drops all of the listed addresses if drop is true, or none of them if it is
// false.
func (c *cluster) awaitDropping(nodes []*rig, drop bool, list ...netip.Addr) {
	c.t.Helper()
	want := map[netip.Addr]bool{}
	for _, a := range list {
		want[a] = drop
	}
	c.awaitDropStates(nodes, want)
}

// awaitDropStates waits until every node drops exactly those addresses for which want is true.
func (c *cluster) awaitDropStates(nodes []*rig, want map[netip.Addr]bool) {
	c.t.Helper()
	type probe struct {
		node *rig
		from netip.Addr
	}
	var pending []probe
	for from := range want {
		for _, node := range nodes {
			pending = append(pending, probe{node, from})
		}
	}

	// Each round runs its probes concurrently, and repeats those that had the wrong result.
	for end := time.Now().Add(clusterTimeout); ; {
		var mu sync.Mutex
		var wrong []probe
		var round sync.WaitGroup
		for _, p := range pending {
			round.Go(func() {
				if p.node.isDropping(p.from) != want[p.from] {
					mu.Lock()
					defer mu.Unlock()
					wrong = append(wrong, p)
				}
			})
		}
		round.Wait()

		pending = wrong
		if len(pending) == 0 {
			return
		}
		if time.Now().After(end) {
			p := pending[0]
			c.t.Fatalf("timed out after %s waiting until %s drops %s: %v (and %d others)",
				clusterTimeout, p.node.host.Name(), p.from, want[p.from], len(pending)-1)
		}
	}
}

// startProbing tries to connect to each node every 5 ms until stop is called. The stop function returns the attempts
// for each node.
func (c *cluster) startProbing(from netip.Addr, nodes ...*rig) (stop func() [][]lab.Probe) {
	ctx, cancel := context.WithCancel(c.t.Context())

	type result struct {
		node   int // index in nodes
		probes []lab.Probe
		err    error
	}
	results := make(chan result, len(nodes))
	for i, r := range nodes {
		go func() {
			probes, err := lab.ProbeUntil(ctx, c.topology.Net, from, r.smtpAddr(from), 5*time.Millisecond)
			results <- result{node: i, probes: probes, err: err}
		}()
	}

	return func() [][]lab.Probe {
		c.t.Helper()
		cancel()

		out := make([][]lab.Probe, len(nodes))
		for range nodes {
			r := <-results
			if r.err != nil {
				c.t.Fatal(r.err)
			}
			out[r.node] = r.probes
		}
		return out
	}
}
