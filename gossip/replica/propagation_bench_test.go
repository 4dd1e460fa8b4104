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
func (k *fakeKernel) SetMany(_ int, entries func(func(netip.Prefix, uint8, time.Time) bool), _ func(netip.Prefix, error)) {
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

func (o *replicaCluster) startNode(name string) *replicaNode {
	n := &replicaNode{
		kernel:      newFakeKernel(),
		flushSignal: make(chan struct{}, 1),
		stop:        make(chan struct{}),
		done:        make(chan struct{}),
	}
	n.table = block.New(block.Options{Origin: name, Sink: n.kernel})
	ready := make(chan struct{})
	opt := gossip.Options{
		Name:    name,
		Bind:    nextLoopbackAddr() + ":0",
		KeyFile: o.key,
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
	if len(o.nodes) > 0 {
		opt.Peers = []string{o.nodes[0].cluster.Addr().String()}
	}
	var err error
	if n.cluster, err = gossip.Open(opt); err != nil {
		o.b.Fatal(err)
	}
	if n.node, err = replica.New(replica.Options{
		Node: name, Clock: time.Now, Rand: rand.New(rand.NewPCG(1, uint64(len(o.nodes)))), Net: n.cluster, Table: n.table, Datagram: n.cluster.SafePacketSize(),
		Accepted: func(netip.Prefix) replica.MailVolume { return replica.NoMail }, News: func([]block.Entry) {}, // the agent sets these callbacks too
	}); err != nil {
		o.b.Fatal(err)
	}
	close(ready)
	go n.runLoop()
	o.b.Cleanup(n.close)
	o.nodes = append(o.nodes, n)
	return n
}

func newReplicaCluster(b *testing.B, nodes int) *replicaCluster {
	o := &replicaCluster{b: b, key: filepath.Join(b.TempDir(), "cluster.key")}
	if err := os.WriteFile(o.key, []byte(base64.StdEncoding.EncodeToString(sharedKey)+"\n"), 0o600); err != nil {
		b.Fatal(err)
	}
	for i := range nodes {
		o.startNode(fmt.Sprintf("n%d", i))
	}
	for _, n := range o.nodes {
		waitFor(b, "the members meet", func() bool { return len(n.cluster.Peers()) == nodes-1 })
	}
	return o
}

func (o *replicaCluster) addBlock(p netip.Prefix) {
	if _, err := o.nodes[0].table.Apply(newBlockEntry(p), time.Now()); err != nil {
		o.b.Fatal(err)
	}
	select {
	case o.nodes[0].flushSignal <- struct{}{}:
	default:
	}
}

func (o *replicaCluster) kernels() (list []*fakeKernel) {
	for _, n := range o.nodes {
		list = append(list, n.kernel)
	}
	return list
}

func (o *replicaCluster) addNode() *fakeKernel { return o.startNode("fresh").kernel }

func (o *replicaCluster) receivedBytes() (sum uint64) {
	for _, n := range o.nodes {
		sum += n.node.Stats().ReceivedBytes
	}
	return sum
}

// sharedKey is the encryption key of both benchmark clusters.

var sharedKey = []byte("0123456789abcdef0123456789abcdef")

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

func (n *memberlistNode) merge(e block.Entry) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.seen[e.Prefix] {
		return false
	}
	n.seen[e.Prefix] = true
	m, _ := e.MarshalBinary()
	n.state = append(append(n.state, byte(len(m))), m...)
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

func (n *memberlistNode) MergeRemoteState(b []byte, _ bool) {
	n.receivedBytes.Add(uint64(len(b)))
	for len(b) > 0 && len(b) > int(b[0]) {
		var e block.Entry
		if e.UnmarshalBinary(b[1:1+b[0]]) == nil {
			n.merge(e)
		}
		b = b[1+b[0]:]
	}
}

type broadcastMessage []byte

func (m broadcastMessage) Invalidates(memberlist.Broadcast) bool { return false }
func (m broadcastMessage) Message() []byte                       { return m }
func (m broadcastMessage) Finished()                             {}
func (m broadcastMessage) UniqueBroadcast()                      {}

func (p *memberlistCluster) startNode(name string) *memberlistNode {
	n := &memberlistNode{kernel: newFakeKernel(), seen: map[netip.Prefix]bool{}}
	n.table = block.New(block.Options{Origin: name, Sink: n.kernel})
	c := memberlist.DefaultLANConfig()
	c.Name, c.BindAddr, c.BindPort, c.AdvertiseAddr, c.SecretKey = name, nextLoopbackAddr(), 0, "", sharedKey
	c.Logger = log.New(io.Discard, "", 0)
	n.queue = &memberlist.TransmitLimitedQueue{
		RetransmitMult: c.RetransmitMult,
		NumNodes:       func() int { return len(p.nodes) },
	}
	c.Delegate = n
	list, err := memberlist.Create(c)
	if err != nil {
		p.b.Fatal(err)
	}
	n.list = list
	p.b.Cleanup(func() { _ = list.Shutdown() })
	if len(p.nodes) > 0 {
		if _, err := list.Join([]string{p.nodes[0].list.LocalNode().Address()}); err != nil {
			p.b.Logf("memberlist's join: %.200s", err)
		}
	}
	p.nodes = append(p.nodes, n)
	return n
}

func newMemberlistCluster(b *testing.B, nodes int) *memberlistCluster {
	p := &memberlistCluster{b: b}
	for i := range nodes {
		p.startNode(fmt.Sprintf("n%d", i))
	}
	// memberlist gossips each join only a few times, so some nodes miss one. Its periodic push/pull can take minutes to
	// repair that, and a node with an incomplete list therefore repeats the exchange with the first node.
	for _, n := range p.nodes {
		waitFor(b, "memberlist's members meet", func() bool {
			if n.list.NumMembers() < nodes {
				_, _ = n.list.Join([]string{p.nodes[0].list.LocalNode().Address()}) // retried until the list is complete
				time.Sleep(10 * time.Millisecond)
			}
			return n.list.NumMembers() == nodes
		})
	}
	return p
}

func (p *memberlistCluster) addBlock(x netip.Prefix) {
	n := p.nodes[0]
	res, err := n.table.Apply(newBlockEntry(x), time.Now())
	if err != nil {
		p.b.Fatal(err)
	}
	m, err := res.Entry.MarshalBinary()
	if err != nil {
		p.b.Fatal(err)
	}
	n.table.Drain()
	n.merge(res.Entry)
	n.queue.QueueBroadcast(broadcastMessage(m))
}

func (p *memberlistCluster) kernels() (list []*fakeKernel) {
	for _, n := range p.nodes {
		list = append(list, n.kernel)
	}
	return list
}

func (p *memberlistCluster) addNode() *fakeKernel { return p.startNode("fresh").kernel }

func (p *memberlistCluster) receivedBytes() (sum uint64) {
	for _, n := range p.nodes {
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
func measure(w benchCluster, burst int, timeout time.Duration) (f benchResult) {
	next := 0
	var took []time.Duration
	list := w.kernels()[1:]
	for range singleBlockCount {
		p := benchPrefix(next)
		next++
		for _, k := range list {
			k.watch(p)
		}
		startedAt := time.Now()
		w.addBlock(p)
		for _, k := range list {
			for {
				if at, ok := k.insertTime(p); ok {
					took = append(took, at.Sub(startedAt))
					break
				}
				if time.Since(startedAt) > 5*time.Second {
					break
				}
				time.Sleep(200 * time.Microsecond)
			}
		}
	}
	slices.Sort(took)
	f.singleDelivered = float64(len(took)) / float64(singleBlockCount*len(list))
	if len(took) > 0 {
		f.p50 = took[len(took)/2]
		f.p90 = took[len(took)*90/100]
		f.p99 = took[len(took)*99/100]
	}

	have := func() (sum int64) {
		for _, k := range list {
			sum += k.insertCount.Load()
		}
		return sum
	}
	before := have()
	startedAt := time.Now()
	bytes := w.receivedBytes()
	for range burst {
		w.addBlock(benchPrefix(next))
		next++
	}
	all := int64(burst * len(list))
	for have()-before < all && time.Since(startedAt) < timeout {
		time.Sleep(time.Millisecond)
	}
	f.burstTime, f.burstDelivered = time.Since(startedAt), float64(have()-before)/float64(all)
	f.bytesPerBlock = float64(w.receivedBytes()-bytes) / float64(max(have()-before, 1))

	startedAt = time.Now()
	k := w.addNode()
	for k.insertCount.Load() < int64(next) && time.Since(startedAt) < timeout {
		time.Sleep(time.Millisecond)
	}
	f.joinTime, f.joinDelivered = time.Since(startedAt), float64(k.insertCount.Load())/float64(next)
	return f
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
				o := measure(newReplicaCluster(b, nodes), burst, time.Minute)
				if o.singleDelivered < 1 || o.burstDelivered < 1 || o.joinDelivered < 1 {
					b.Fatalf("not all blocks arrived: %+v", o)
				}
				p := measure(newMemberlistCluster(b, nodes), burst, min(max(10*o.burstTime, 5*time.Second), 30*time.Second))
				b.ReportMetric(float64(o.p50.Microseconds())/1000, "p50-ms")
				b.ReportMetric(float64(o.p90.Microseconds())/1000, "p90-ms")
				b.ReportMetric(float64(o.p99.Microseconds())/1000, "p99-ms")
				b.ReportMetric(float64(p.p50)/float64(o.p50), "p50-ratio")
				b.ReportMetric(float64(p.p99)/float64(o.p99), "p99-ratio")
				b.ReportMetric(p.singleDelivered, "queue-delivered")
				b.ReportMetric(o.burstTime.Seconds(), "burst-s")
				b.ReportMetric(p.burstDelivered, "queue-burst-delivered")
				b.ReportMetric(o.bytesPerBlock, "B/block/node")
				b.ReportMetric(p.bytesPerBlock, "queue-B/block/node")
				b.ReportMetric(o.joinTime.Seconds(), "join-s")
				b.ReportMetric(p.joinDelivered, "pushpull-joined")
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}
