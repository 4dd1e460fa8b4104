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
	sourcesUsed int    // number of addresses that nextSources has returned
	nodes       []*rig
}

// newCluster starts a cluster of n nodes and waits until they all see each other. The parameter mail is the number of
// nodes that run Postfix, and more is the number of spare hosts for addNode.
func newCluster(t *testing.T, n, mail, more int, config string) *cluster {
	t.Helper()
	if mail > 0 {
		requireRootFS(t, lab.KindPostfix)
	}
	l := newLab(t)
	top, err := l.Cluster(n + more)
	if err != nil {
		t.Fatal(err)
	}
	if err := top.Net.StartNXDomainResolver(t.Context(), lab.Router4); err != nil {
		t.Fatal(err)
	}
	config += fmt.Sprintf("dns: {resolvers: [%s]}\n", lab.Router4)
	c := &cluster{t: t, topology: top, dir: l.Dir(), key: newKey(t)}
	for i := range n {
		if i < mail {
			c.addNode(c.key, "", config).startPostfix(lab.Options{Hostname: fmt.Sprintf("mx%d.example.org", i+1)})
		} else {
			c.addNode(c.key, "", noLogConfig+config)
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

// addNode creates a rig on the next unused mail host without starting its agent. It writes a key file unless key is
// empty, and appends more to the cluster section of the config.
func (c *cluster) addNode(key, more, config string) *rig {
	c.t.Helper()
	i := len(c.nodes)
	dir := filepath.Join(c.dir, c.topology.MX[i].Name())
	if err := os.Mkdir(dir, 0o755); err != nil {
		c.t.Fatal(err)
	}
	section := fmt.Sprintf("cluster:\n  name: %s\n  peers: [%s, %s]\n", c.topology.MX[i].Name(), lab.MXAddr4(0), lab.MXAddr4(1))
	if key != "" {
		path := filepath.Join(dir, "cluster.key")
		if err := os.WriteFile(path, []byte(key), 0o600); err != nil {
			c.t.Fatal(err)
		}
		section += "  key_file: " + path + "\n"
	}
	section += more
	r := newRigOnHost(c.t, c.topology, i, dir, section+config)
	c.nodes = append(c.nodes, r)
	return r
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
			k := r.tryStatus().Cluster
			return k != nil && k.Alive == len(nodes)-1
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
		var l control.List
		err := r.client().Get(r.t.Context(), "/v1/list", url.Values{"kind": {kind.String()}, "all": {"1"}, "limit": {"0"}}, &l)
		if err != nil {
			r.t.Fatal(err)
		}
		for _, e := range l.Entries {
			if e.Entry.Seq == 0 {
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
func (c *cluster) awaitConvergence(list ...*rig) (all []block.Entry) {
	c.t.Helper()
	differ := ""
	ok := func() bool {
		all = list[0].replicatedEntries()
		for _, r := range list[1:] {
			if other := r.replicatedEntries(); !slices.Equal(all, other) {
				differ = describeDifference(list[0].host.Name(), all, r.host.Name(), other)
				return false
			}
		}
		return true
	}
	for end := time.Now().Add(clusterTimeout); !ok(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			c.t.Fatalf("after %s the nodes still differ: %s", clusterTimeout, differ)
		}
	}
	return all
}

func describeDifference(an string, a []block.Entry, bn string, b []block.Entry) string {
	text := fmt.Sprintf("%s has %d entries, %s %d", an, len(a), bn, len(b))
	for _, e := range a {
		if !slices.Contains(b, e) {
			return text + fmt.Sprintf("; an entry of %s is missing or different on %s: %+v", an, bn, e)
		}
	}
	for _, e := range b {
		if !slices.Contains(a, e) {
			return text + fmt.Sprintf("; an entry of %s is missing or different on %s: %+v", bn, an, e)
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

func (c *cluster) awaitDropStates(nodes []*rig, want map[netip.Addr]bool) {
	c.t.Helper()
	type probe struct {
		r *rig
		a netip.Addr
	}
	var left []probe
	for a := range want {
		for _, r := range nodes {
			left = append(left, probe{r, a})
		}
	}
	for end := time.Now().Add(clusterTimeout); ; {
		var mu sync.Mutex
		var not []probe
		var all sync.WaitGroup
		for _, d := range left {
			all.Go(func() {
				if d.r.isDropping(d.a) != want[d.a] {
					mu.Lock()
					defer mu.Unlock()
					not = append(not, d)
				}
			})
		}
		all.Wait()
		left = not
		if len(left) == 0 {
			return
		}
		if time.Now().After(end) {
			d := left[0]
			c.t.Fatalf("timed out after %s waiting until %s drops %s: %v (and %d others)", clusterTimeout, d.r.host.Name(), d.a, want[d.a], len(left)-1)
		}
	}
}

// startProbing tries to connect to each node every 5 ms until stop is called. The stop function returns the attempts
// for each node.
func (c *cluster) startProbing(from netip.Addr, nodes ...*rig) (stop func() [][]lab.Probe) {
	ctx, cancel := context.WithCancel(c.t.Context())
	type result struct {
		i   int
		all []lab.Probe
		err error
	}
	results := make(chan result, len(nodes))
	for i, r := range nodes {
		go func() {
			all, err := lab.ProbeUntil(ctx, c.topology.Net, from, r.smtpAddr(from), 5*time.Millisecond)
			results <- result{i, all, err}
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
			out[r.i] = r.all
		}
		return out
	}
}
