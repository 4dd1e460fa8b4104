package replica_test

import (
	"encoding/base64"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/gossip"
	"github.com/mxshield/mxshield/gossip/replica"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// These benchmarks cover the whole path of a block over real, encrypted sockets: from one table, through replication
// and memberlist, to the other tables and their simulated kernel maps. As a baseline, the same entries are sent through
// memberlist's broadcast queue and push/pull. All nodes share one process and its CPUs, so only the ratios are
// meaningful.

// fakeKernel simulates the BPF maps and records when each watched prefix is inserted.
type fakeKernel struct {
	insertCount atomic.Int64
	mu          sync.Mutex
	watched     map[netip.Prefix]bool
	insertedAt  map[netip.Prefix]time.Time
}

func newFakeKernel() *fakeKernel {
	return &fakeKernel{watched: map[netip.Prefix]bool{}, insertedAt: map[netip.Prefix]time.Time{}}
}

func (k *fakeKernel) Set(p netip.Prefix, _ uint8, _ time.Time) error {
	now := time.Now()
	k.insertCount.Add(1)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.watched[p] && k.insertedAt[p].IsZero() {
		k.insertedAt[p] = now
	}
	return nil
}

func (k *fakeKernel) Remove(netip.Prefix) error { return nil }

// SetMany is faster than repeated calls of Set, as it is for the real BPF maps.
func (k *fakeKernel) SetMany(
	_ int, entries func(func(netip.Prefix, uint8, time.Time) bool), _ func(netip.Prefix, error),
) {
	now := time.Now()
	k.mu.Lock()
	defer k.mu.Unlock()
	entries(func(p netip.Prefix, _ uint8, _ time.Time) bool {
		k.insertCount.Add(1)
		if len(k.watched) > 0 && k.watched[p] && k.insertedAt[p].IsZero() {
			k.insertedAt[p] = now
		}
		return true
	})
}

func (k *fakeKernel) watch(p netip.Prefix) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.watched[p] = true
}

func (k *fakeKernel) insertTime(p netip.Prefix) (time.Time, bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	t, ok := k.insertedAt[p]
	return t, ok
}

// waitForInsert returns the time at which a watched prefix was inserted, or false if the deadline passes first.
func (k *fakeKernel) waitForInsert(p netip.Prefix, deadline time.Time) (time.Time, bool) {
	for {
		at, ok := k.insertTime(p)
		if ok || time.Now().After(deadline) {
			return at, ok
		}
		time.Sleep(200 * time.Microsecond)
	}
}

// benchCluster is a cluster that uses one of the replication methods under comparison.
type benchCluster interface {
	addBlock(p netip.Prefix) // makes node 0 block p
	kernels() []*fakeKernel  // returns the fake kernels of all nodes, node 0 first
	addNode() *fakeKernel    // adds a node with an empty table
	receivedBytes() uint64   // returns the bytes received by all nodes so far
}

func newBlockEntry(p netip.Prefix) block.Entry {
	return block.Entry{
		Prefix: p,
		Kind:   block.Block,
		Cause:  block.Dictionary,
		Scope:  block.ScopeMX,
		Until:  time.Now().Add(72 * time.Hour),
		Hits:   10,
	}
}

// lastHost counts the addresses that nextLoopbackAddr has assigned.
var lastHost atomic.Uint32

// nextLoopbackAddr gives each node its own address in 127.0.0.0/8, all of which is local.
func nextLoopbackAddr() string {
	n := lastHost.Add(1)
	return fmt.Sprintf("127.78.%d.%d", 1+n/200, 1+n%200)
}

// replicaCluster replicates entries with this package.
type replicaCluster struct {
	b     *testing.B
	key   string
	nodes []*replicaNode
}

type replicaNode struct {
	cluster     *gossip.Cluster
	table       *block.Table
	node        *replica.Node
	kernel      *fakeKernel
	flushSignal chan struct{}
	stop        chan struct{}
	done        chan struct{}
}

func (n *replicaNode) close() {
	close(n.stop)
	<-n.done
	n.cluster.Close()
}

// runLoop mimics the agent: it flushes shortly after an entry is created, and calls Tick periodically.
func (n *replicaNode) runLoop() {
	defer close(n.done)
	tick := time.NewTicker(250 * time.Millisecond)
	defer tick.Stop()

	for {
		select {
		case <-n.stop:
			return
		case now := <-tick.C:
			n.table.Drain()
			n.node.Tick(now)
		case <-n.flushSignal:
			time.Sleep(25 * time.Millisecond)
			n.node.Flush(time.Now())
		}
	}
}

// startNode starts a node that joins the first one, and stops it when the benchmark ends.
func (c *replicaCluster) startNode(name string) *replicaNode {
	n := &replicaNode{
		kernel:      newFakeKernel(),
		flushSignal: make(chan struct{}, 1),
		stop:        make(chan struct{}),
		done:        make(chan struct{}),
	}
	n.table = block.New(block.Options{Origin: name, Sink: n.kernel})

	// The callbacks can be called before n.node exists, so they wait for it.
	ready := make(chan struct{})
	opts := gossip.Options{
		Name:    name,
		Bind:    nextLoopbackAddr() + ":0",
		KeyFile: c.key,
		Handler: func(p string, m []byte) {
			<-ready
			n.node.Receive(p, m)
		},
		Digest: func() []byte {
			<-ready
			return n.node.Digest()
		},
		Merge: func(p string, m []byte) {
			<-ready
			n.node.Receive(p, m)
		},
	}
	if len(c.nodes) > 0 {
		opts.Peers = []string{c.nodes[0].cluster.Addr().String()}
	}

	var err error
	n.cluster, err = gossip.Open(opts)
	if err != nil {
		c.b.Fatal(err)
	}
	n.node, err = replica.New(replica.Options{
		Node:     name,
		Clock:    time.Now,
		Rand:     rand.New(rand.NewPCG(1, uint64(len(c.nodes)))),
		Net:      n.cluster,
		Table:    n.table,
		Datagram: n.cluster.SafePacketSize(),
		// The agent sets these callbacks too.
		Accepted: func(netip.Prefix) replica.MailVolume { return replica.NoMail },
		News:     func([]block.Entry) {},
	})
	if err != nil {
		c.b.Fatal(err)
	}

	close(ready)
	go n.runLoop()
	c.b.Cleanup(n.close)
	c.nodes = append(c.nodes, n)
	return n
}

func newReplicaCluster(b *testing.B, nodes int) *replicaCluster {
	c := &replicaCluster{b: b, key: filepath.Join(b.TempDir(), "cluster.key")}
	if err := os.WriteFile(c.key, []byte(base64.StdEncoding.EncodeToString(sharedKey)+"\n"), 0o600); err != nil {
		b.Fatal(err)
	}

	for i := range nodes {
		c.startNode(fmt.Sprintf("n%d", i))
	}
	for _, n := range c.nodes {
		waitFor(b, "all nodes have joined", func() bool { return len(n.cluster.Peers()) == nodes-1 })
	}
	return c
}

func (c *replicaCluster) addBlock(p netip.Prefix) {
	if _, err := c.nodes[0].table.Apply(newBlockEntry(p), time.Now()); err != nil {
		c.b.Fatal(err)
	}
	select {
	case c.nodes[0].flushSignal <- struct{}{}:
	default:
	}
}

func (c *replicaCluster) kernels() (list []*fakeKernel) {
	for _, n := range c.nodes {
		list = append(list, n.kernel)
	}
	return list
}

func (c *replicaCluster) addNode() *fakeKernel { return c.startNode("fresh").kernel }

func (c *replicaCluster) receivedBytes() (sum uint64) {
	for _, n := range c.nodes {
		sum += n.node.Stats().ReceivedBytes
	}
	return sum
}

// sharedKey is the encryption key of both benchmark clusters.
var sharedKey = []byte("0123456789abcdef0123456789abcdef")

// memberlistCluster replicates entries with memberlist's broadcast queue and push/pull.
type memberlistCluster struct {
	b     *testing.B
	nodes []*memberlistNode
}

type memberlistNode struct {
	list          *memberlist.Memberlist
	queue         *memberlist.TransmitLimitedQueue
	table         *block.Table
	kernel        *fakeKernel
	mu            sync.Mutex
	seen          map[netip.Prefix]bool
	state         []byte // encoded entries that push/pull transfers
	receivedBytes atomic.Uint64
}

func (n *memberlistNode) NodeMeta(int) []byte { return nil }

func (n *memberlistNode) GetBroadcasts(overhead, limit int) [][]byte {
	return n.queue.GetBroadcasts(overhead, limit)
}

// NotifyMsg merges an entry and rebroadcasts it if it is new.
func (n *memberlistNode) NotifyMsg(m []byte) {
	n.receivedBytes.Add(uint64(len(m)))
	var e block.Entry
	if e.UnmarshalBinary(m) == nil && n.merge(e) {
		n.queue.QueueBroadcast(broadcastMessage(slices.Clone(m)))
	}
}

// merge adds an entry to the table and to the push/pull state, and reports whether it is new.
func (n *memberlistNode) merge(e block.Entry) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.seen[e.Prefix] {
		return false
	}

	n.seen[e.Prefix] = true
	m, _ := e.MarshalBinary()
	n.state = append(n.state, byte(len(m)))
	n.state = append(n.state, m...)
	if e.Origin != n.list.LocalNode().Name {
		_, _ = n.table.Merge(e, time.Now())
		n.table.Drain()
	}
	return true
}

func (n *memberlistNode) LocalState(bool) []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.state)
}

// MergeRemoteState merges the entries of a peer's state, in which each entry follows a byte with its length.
func (n *memberlistNode) MergeRemoteState(b []byte, _ bool) {
	n.receivedBytes.Add(uint64(len(b)))
	for len(b) > 0 && len(b) > int(b[0]) {
		end := 1 + int(b[0])
		var e block.Entry
		if err := e.UnmarshalBinary(b[1:end]); err == nil {
			n.merge(e)
		}
		b = b[end:]
	}
}

type broadcastMessage []byte

func (m broadcastMessage) Invalidates(memberlist.Broadcast) bool { return false }
func (m broadcastMessage) Message() []byte                       { return m }
func (m broadcastMessage) Finished()                             {}
func (m broadcastMessage) UniqueBroadcast()                      {}

func (c *memberlistCluster) startNode(name string) *memberlistNode {
	n := &memberlistNode{kernel: newFakeKernel(), seen: map[netip.Prefix]bool{}}
	n.table = block.New(block.Options{Origin: name, Sink: n.kernel})

	config := memberlist.DefaultLANConfig()
	config.Name = name
	config.BindAddr = nextLoopbackAddr()
	config.BindPort = 0
	config.SecretKey = sharedKey
	config.Logger = log.New(io.Discard, "", 0)
	config.Delegate = n
	n.queue = &memberlist.TransmitLimitedQueue{
		RetransmitMult: config.RetransmitMult,
		NumNodes:       func() int { return len(c.nodes) },
	}

	list, err := memberlist.Create(config)
	if err != nil {
		c.b.Fatal(err)
	}
	n.list = list
	c.b.Cleanup(func() { _ = list.Shutdown() })

	if len(c.nodes) > 0 {
		if _, err := list.Join(c.seeds()); err != nil {
			c.b.Logf("memberlist's join: %.200s", err)
		}
	}
	c.nodes = append(c.nodes, n)
	return n
}

func (c *memberlistCluster) seeds() []string { return []string{c.nodes[0].list.LocalNode().Address()} }

func newMemberlistCluster(b *testing.B, nodes int) *memberlistCluster {
	c := &memberlistCluster{b: b}
	for i := range nodes {
		c.startNode(fmt.Sprintf("n%d", i))
	}

	// memberlist gossips each join only a few times, so some nodes miss one. Its periodic push/pull can take minutes to
	// repair that, and a node with an incomplete list therefore repeats the exchange with the first node.
	for _, n := range c.nodes {
		waitFor(b, "all memberlist nodes have joined", func() bool {
			if n.list.NumMembers() < nodes {
				_, _ = n.list.Join(c.seeds()) // retried until the list is complete
				time.Sleep(10 * time.Millisecond)
			}
			return n.list.NumMembers() == nodes
		})
	}
	return c
}

func (c *memberlistCluster) addBlock(prefix netip.Prefix) {
	n := c.nodes[0]
	result, err := n.table.Apply(newBlockEntry(prefix), time.Now())
	if err != nil {
		c.b.Fatal(err)
	}
	msg, err := result.Entry.MarshalBinary()
	if err != nil {
		c.b.Fatal(err)
	}

	n.table.Drain()
	n.merge(result.Entry)
	n.queue.QueueBroadcast(broadcastMessage(msg))
}

func (c *memberlistCluster) kernels() (list []*fakeKernel) {
	for _, n := range c.nodes {
		list = append(list, n.kernel)
	}
	return list
}

func (c *memberlistCluster) addNode() *fakeKernel { return c.startNode("fresh").kernel }

func (c *memberlistCluster) receivedBytes() (sum uint64) {
	for _, n := range c.nodes {
		sum += n.receivedBytes.Load()
	}
	return sum
}

// waitFor waits for a condition. The generous timeout allows for a heavily loaded machine.
func waitFor(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(2 * time.Minute); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// benchPrefix returns the IPv4 address with the index i, counted from 20.0.0.0.
func benchPrefix(i int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{20 + byte(i>>24), byte(i >> 16), byte(i >> 8), byte(i)}), 32)
}

// benchResult holds the measurements for one replication method.
type benchResult struct {
	p50, p90, p99   time.Duration // latency of a single block until it is in a peer's kernel
	singleDelivered float64       // fraction of the single blocks that arrived within 5 s
	burstDelivered  float64       // fraction of the burst that had arrived when the measurement ended
	burstTime       time.Duration // duration of the burst measurement
	bytesPerBlock   float64       // bytes received per block and node during the burst
	joinDelivered   float64       // fraction of all entries that a new node received
	joinTime        time.Duration
}

const singleBlockCount = 40

// measure makes node 0 create singleBlockCount blocks one at a time and then burst blocks at once, and finally adds a
// node. Entries that do not arrive within timeout count as lost.
func measure(cluster benchCluster, burst int, timeout time.Duration) (r benchResult) {
	r.measureSingleBlocks(cluster)
	r.measureBurst(cluster, burst, timeout)
	r.measureJoin(cluster, singleBlockCount+burst, timeout)
	return r
}

func (r *benchResult) measureSingleBlocks(cluster benchCluster) {
	peers := cluster.kernels()[1:]
	var took []time.Duration
	for i := range singleBlockCount {
		prefix := benchPrefix(i)
		for _, kernel := range peers {
			kernel.watch(prefix)
		}

		startedAt := time.Now()
		cluster.addBlock(prefix)
		for _, kernel := range peers {
			if at, ok := kernel.waitForInsert(prefix, startedAt.Add(5*time.Second)); ok {
				took = append(took, at.Sub(startedAt))
			}
		}
	}

	slices.Sort(took)
	r.singleDelivered = float64(len(took)) / float64(singleBlockCount*len(peers))
	if len(took) > 0 {
		r.p50 = took[len(took)/2]
		r.p90 = took[len(took)*90/100]
		r.p99 = took[len(took)*99/100]
	}
}

func (r *benchResult) measureBurst(cluster benchCluster, burst int, timeout time.Duration) {
	peers := cluster.kernels()[1:]
	inserted := func() (sum int64) {
		for _, kernel := range peers {
			sum += kernel.insertCount.Load()
		}
		return sum
	}
	insertedBefore := inserted()
	startedAt := time.Now()
	bytesBefore := cluster.receivedBytes()

	for i := range burst {
		cluster.addBlock(benchPrefix(singleBlockCount + i))
	}
	want := int64(burst * len(peers))
	for inserted()-insertedBefore < want && time.Since(startedAt) < timeout {
		time.Sleep(time.Millisecond)
	}

	r.burstTime = time.Since(startedAt)
	delivered := inserted() - insertedBefore
	r.burstDelivered = float64(delivered) / float64(want)
	r.bytesPerBlock = float64(cluster.receivedBytes()-bytesBefore) / float64(max(delivered, 1))
}

func (r *benchResult) measureJoin(cluster benchCluster, entries int, timeout time.Duration) {
	startedAt := time.Now()
	kernel := cluster.addNode()
	for kernel.insertCount.Load() < int64(entries) && time.Since(startedAt) < timeout {
		time.Sleep(time.Millisecond)
	}

	r.joinTime = time.Since(startedAt)
	r.joinDelivered = float64(kernel.insertCount.Load()) / float64(entries)
}

// BenchmarkSpread measures both replication methods in turn with the same entries. p50-ms to p99-ms are this package's
// latencies from Apply on one node to the kernel of each peer. The ratios are memberlist's values divided by this
// package's. For a burst, memberlist's queue gets ten times as long as this package took, but at most 30 seconds, and
// queue-burst-delivered is the fraction that arrived in that time.
func BenchmarkSpread(b *testing.B) {
	burst := 20_000
	if testenv.Long.IsMet() {
		burst = block.DefaultBudget.Minute - singleBlockCount // blocks beyond a node's budget would be delayed
	}

	for _, nodes := range []int{5, 20, 50} {
		b.Run(fmt.Sprintf("nodes=%d", nodes), func(b *testing.B) {
			for b.Loop() {
				ours := measure(newReplicaCluster(b, nodes), burst, time.Minute)
				if ours.singleDelivered < 1 || ours.burstDelivered < 1 || ours.joinDelivered < 1 {
					b.Fatalf("measured %+v, want all blocks delivered", ours)
				}

				timeout := min(max(10*ours.burstTime, 5*time.Second), 30*time.Second)
				queue := measure(newMemberlistCluster(b, nodes), burst, timeout)

				b.ReportMetric(float64(ours.p50.Microseconds())/1000, "p50-ms")
				b.ReportMetric(float64(ours.p90.Microseconds())/1000, "p90-ms")
				b.ReportMetric(float64(ours.p99.Microseconds())/1000, "p99-ms")
				b.ReportMetric(float64(queue.p50)/float64(ours.p50), "p50-ratio")
				b.ReportMetric(float64(queue.p99)/float64(ours.p99), "p99-ratio")
				b.ReportMetric(queue.singleDelivered, "queue-delivered")
				b.ReportMetric(ours.burstTime.Seconds(), "burst-s")
				b.ReportMetric(queue.burstDelivered, "queue-burst-delivered")
				b.ReportMetric(ours.bytesPerBlock, "B/block/node")
				b.ReportMetric(queue.bytesPerBlock, "queue-B/block/node")
				b.ReportMetric(ours.joinTime.Seconds(), "join-s")
				b.ReportMetric(queue.joinDelivered, "pushpull-joined")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}
