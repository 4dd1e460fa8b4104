package gossip

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/memberlist"
)

// testKey returns a key that is the same in every run.
func testKey(n byte) string {
	k := make([]byte, keySize)
	for i := range k {
		k[i] = n + byte(i)
	}
	return encodeKey(k)
}

// clusterKey is the key of most test clusters, and replacementKey the one that they rotate to.
var clusterKey, replacementKey = testKey(1), testKey(50)

// noKey starts a node without encryption.
const noKey = ""

// noProbes is a probe interval so long that no probe is sent during a test.
const noProbes = time.Hour

// wireV1 describes a node that supports only version 1 of the replication protocol.
var wireV1 = Wire{Min: 1, Max: 1}

func writeKeyFile(t testing.TB, keys ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "cluster.key")
	if err := os.WriteFile(path, []byte(strings.Join(keys, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// hostCount is used to give each test node its own address in 127.0.0.0/8, all of which is local.
var hostCount atomic.Uint32

func nextLoopbackAddr() string {
	n := hostCount.Add(1)
	return fmt.Sprintf("127.77.%d.%d", 1+n/200, 1+n%200)
}

// fastTuning shortens membership changes from half a minute to a second or two.
var fastTuning = tuning{
	rejoinInterval:   300 * time.Millisecond,
	keyRemovalDelay:  100 * time.Millisecond,
	probeInterval:    300 * time.Millisecond,
	gossipToDeadTime: time.Second,
}

// testNode is a cluster member that records the messages, digests and events that it receives.
type testNode struct {
	*Cluster
	allowsPanics bool // the test causes them on purpose
	t            testing.TB

	mu       sync.Mutex
	received map[string]int // delivery counts, keyed by peer + ": " + message
	digests  map[string]string
	events   []string
}

// startNode starts a test node. If configure is not nil, it can modify the options first.
//
// The node probes its peers, but does not declare them failed, because on a busy machine that would also happen to a
// running peer. A test that needs a failure uses reportFailure or withFailureDetection.
func startNode(t testing.TB, name string, key string, configure func(*Options)) *testNode {
	t.Helper()

	n := &testNode{t: t, received: map[string]int{}, digests: map[string]string{}}
	opts := Options{
		Name:    name,
		Bind:    nextLoopbackAddr() + ":0",
		Version: "test",
		tuning:  fastTuning,
		Handler: n.recordMessage,
		Digest:  func() []byte { return []byte("digest of " + name) },
		Merge:   n.recordDigest,
		Join:    func(peer string) { n.recordEvent(peer + " joined") },
		Leave:   n.recordLeave,
	}
	opts.tuning.suspicionMult = int(time.Hour / fastTuning.probeInterval)

	if key != "" {
		opts.KeyFile = writeKeyFile(t, key)
	}
	if testing.Verbose() {
		opts.Log = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("node", name)
	}
	if configure != nil {
		configure(&opts)
	}

	c, err := Open(opts)
	if err != nil {
		t.Fatalf("Open(%s): %v", name, err)
	}
	n.Cluster = c
	t.Cleanup(func() {
		c.Close()
		if panics := c.Counters().Crashed; panics > 0 && !n.allowsPanics {
			t.Errorf("%s has recovered from %d panics, want none; go test -v shows the trace", name, panics)
		}
	})
	return n
}

// withPeer returns an option for startNode that makes the node join peer.
func withPeer(peer *testNode) func(*Options) {
	return func(o *Options) { o.Peers = []string{peer.Addr().String()} }
}

// withFailureDetection is an option for startNode that makes the node declare unresponsive peers failed. That can
// happen to a running peer at any time, so the test must wait for each state that it expects.
func withFailureDetection(o *Options) { o.tuning.suspicionMult = 0 }

// withoutProbes is an option for startNode. A busy member may abort a probe, which its peer counts as rejected input,
// so tests that count rejections need it.
func withoutProbes(o *Options) { o.tuning.probeInterval = noProbes }

// reportFailure tells the node that a stopped member has failed, as a peer would after detecting that. It waits until
// the node lists the member as failed.
func (n *testNode) reportFailure(name string) {
	n.t.Helper()
	const incarnation = 1000 // higher than in any message of the member that is still in flight
	n.injectMessage(typeDead, map[string]any{"Incarnation": incarnation, "Node": name, "From": "other"})
	waitFor(n.t, n.Name()+" lists "+name+" as failed", func() bool { return n.member(name).State == Failed })
}

func (n *testNode) recordMessage(peer string, msg []byte) {
	n.withLock(func() { n.received[peer+": "+string(msg)]++ })
}

func (n *testNode) recordDigest(peer string, digest []byte) {
	n.withLock(func() { n.digests[peer] = string(digest) })
}

func (n *testNode) recordEvent(event string) {
	n.withLock(func() { n.events = append(n.events, event) })
}

func (n *testNode) recordLeave(peer string, graceful bool) {
	if graceful {
		n.recordEvent(peer + " left")
	} else {
		n.recordEvent(peer + " failed")
	}
}

func (n *testNode) withLock(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

// receivedCount returns how often the node has received a message, which is given as "sender: text".
func (n *testNode) receivedCount(what string) (c int) {
	n.withLock(func() { c = n.received[what] })
	return c
}

func (n *testNode) sawEvent(event string) (ok bool) {
	n.withLock(func() { ok = slices.Contains(n.events, event) })
	return ok
}

// member returns the node's view of the named member, or the zero value if it lists none.
func (n *testNode) member(name string) Member {
	for _, m := range n.Members() {
		if m.Name == name {
			return m
		}
	}
	return Member{}
}

// waitFor waits for a condition. The generous timeout allows for a heavily loaded machine and is not a performance
// assertion.
func waitFor(t testing.TB, what string, ok func() bool) {
	t.Helper()
	end := time.Now().Add(40 * time.Second)
	for !ok() {
		if time.Now().After(end) {
			t.Fatalf("timed out after 40 s waiting until %s", what)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func waitForMembership(t testing.TB, nodes ...*testNode) {
	t.Helper()
	for _, n := range nodes {
		waitFor(t, n.Name()+" sees all", func() bool { return len(n.Peers()) == len(nodes)-1 })
	}
}

// startCluster starts the named nodes, with the first one as the configured peer of the others.
func startCluster(t testing.TB, key string, names ...string) []*testNode {
	t.Helper()
	return startClusterWith(t, func(*Options) {}, key, names...)
}

// startClusterWith is like startCluster, but configure can modify the options of each node.
func startClusterWith(t testing.TB, configure func(*Options), key string, names ...string) []*testNode {
	t.Helper()
	var nodes []*testNode
	for _, name := range names {
		nodes = append(nodes, startNode(t, name, key, func(o *Options) {
			configure(o)
			if len(nodes) > 0 {
				o.Peers = []string{nodes[0].Addr().String()}
			}
		}))
	}
	waitForMembership(t, nodes...)
	return nodes
}

// mustSend sends a datagram, and stops the test if Send does not accept it.
func (n *testNode) mustSend(peer, msg string) {
	n.t.Helper()
	if !n.Send(peer, []byte(msg)) {
		n.t.Fatalf("%s: Send(%s, %d bytes) = false, want true", n.Name(), peer, len(msg))
	}
}

// mustStream queues a message for TCP, and stops the test if Stream does not accept it.
func (n *testNode) mustStream(peer, msg string) {
	n.t.Helper()
	if !n.Stream(peer, []byte(msg)) {
		n.t.Fatalf("%s: Stream(%s, %d bytes) = false, want true", n.Name(), peer, len(msg))
	}
}

func TestMembersExchangeMessagesAndDigests(t *testing.T) {
	for _, key := range []string{clusterKey, noKey} {
		nodes := startClusterWith(t, withoutProbes, key, "a", "b", "c")
		a, b := nodes[0], nodes[1]

		checkDatagrams(t, a, b)
		checkStreams(t, a, b)
		checkInvalidMessages(t, a)

		// Only the two sides of a join exchange digests immediately. Other pairs depend on the periodic push/pull.
		waitFor(t, "a has the digests of b and c", func() (ok bool) {
			a.withLock(func() { ok = a.digests["b"] == "digest of b" && a.digests["c"] == "digest of c" })
			return ok
		})

		for _, n := range nodes {
			if c := n.Counters(); c.Refused+c.Malformed+c.InboxFull+c.Unsent > 0 {
				t.Errorf("%s: Counters() = %+v, want no rejected, malformed, dropped or unsent messages", n.Name(), c)
			}
		}

		checkMemberDetails(t, a, b, key != noKey)
	}
}

func checkDatagrams(t *testing.T, a, b *testNode) {
	a.mustSend("b", "hello")
	b.mustSend("a", "hello")
	waitFor(t, "b receives a's message", func() bool { return b.receivedCount("a: hello") > 0 })
	waitFor(t, "a receives b's message", func() bool { return a.receivedCount("b: hello") > 0 })

	largest := strings.Repeat("p", MaxPacket)
	a.mustSend("b", largest)
	waitFor(t, "b receives the largest packet", func() bool { return b.receivedCount("a: "+largest) > 0 })
}

func checkStreams(t *testing.T, a, b *testNode) {
	const count = 500
	largest := strings.Repeat("x", MaxStream-maxBatchOverhead)
	for i := range count {
		a.mustStream("b", fmt.Sprintf("number %d", i))
	}
	a.mustStream("b", largest)

	waitFor(t, "b receives the largest message", func() bool { return b.receivedCount("a: "+largest) > 0 })
	for i := range count { // each batch uses its own connection and may overtake another
		number := fmt.Sprintf("a: number %d", i)
		waitFor(t, "b has "+number, func() bool { return b.receivedCount(number) > 0 })
		if n := b.receivedCount(number); n != 1 {
			t.Fatalf("message %d arrived %d times, want once", i, n)
		}
	}

	waitFor(t, "a counts all messages as sent", func() bool { return a.Counters().SentMessages == count+1 })
	if got := a.Counters().SentBatches; got > 400 { // the number depends on timing, but some must share a batch
		t.Errorf("%d messages were sent in %d batches, want at most 400", count+1, got)
	}
}

func checkInvalidMessages(t *testing.T, a *testNode) {
	accepted := map[string]bool{
		"to itself":        a.Send("a", []byte("x")),
		"to nobody":        a.Send("nobody", []byte("x")),
		"too long":         a.Send("b", make([]byte, MaxPacket+1)),
		"empty":            a.Send("b", nil),
		"stream to nobody": a.Stream("nobody", []byte("x")),
		"stream too long":  a.Stream("b", make([]byte, MaxStream)),
	}
	for what, ok := range accepted {
		if ok {
			t.Errorf("%s: the message was accepted, want it rejected", what)
		}
	}
}

// checkMemberDetails checks what a reports about b and about itself.
func checkMemberDetails(t *testing.T, a, b *testNode, encrypted bool) {
	m := a.member("b")
	got := Member{State: m.State, Version: m.Version, Wire: m.Wire, Addr: m.Addr, Told: m.Told}
	want := Member{State: Alive, Version: "test", Wire: 1, Addr: b.Addr().String()}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(Member{})); diff != "" {
		t.Errorf("member b mismatch (-want +got):\n%s", diff)
	}
	if hasKey := m.Key != ""; hasKey != encrypted {
		t.Errorf("member b has the key %q, want a key: %v", m.Key, encrypted)
	}
	if m.Since.IsZero() {
		t.Error("member b has a zero Since, want the time at which it joined")
	}
	if !a.member("a").Self {
		t.Error("a is not marked as Self in its own member list")
	}

	b.AdvertiseAlerts([]uint32{7, 8})
	waitFor(t, "a sees b's alerts", func() bool { return slices.Equal(a.member("b").Told, []uint32{7, 8}) })

	b.AdvertiseAlerts(nil)
	waitFor(t, "a sees that b has no alerts", func() bool {
		alerts := a.member("b").Told
		return alerts != nil && len(alerts) == 0
	})
}

// A member that sends a goodbye has left, and one that does not has failed. Both rejoin when they return, even at
// another address.
func TestLeftAndFailedMembersRejoin(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]

	// b leaves gracefully.
	if err := b.Leave(10 * time.Second); err != nil {
		t.Fatal(err)
	}
	b.Close()
	waitFor(t, "a sees that b left", func() bool { return a.member("b").State == Left })
	waitFor(t, "c sees that b left", func() bool { return c.member("b").State == Left && c.sawEvent("b left") })

	// c fails.
	at := c.Addr().String()
	c.Close()
	a.reportFailure("c")
	waitFor(t, "a reports that c failed", func() bool { return a.sawEvent("c failed") })
	waitFor(t, "memberlist forgets c", func() bool { return a.memberlist.NumMembers() == 1 })
	if a.Send("c", []byte("x")) {
		t.Error("Send to the failed member c = true, want false")
	}
	if a.Stream("c", []byte("x")) {
		t.Error("Stream to the failed member c = true, want false")
	}

	// c restarts without configured peers, so a must contact it.
	c = startNode(t, "c", clusterKey, func(o *Options) { o.Bind = at })
	waitForMembership(t, a, c)

	// b restarts at another address.
	b = startNode(t, "b", clusterKey, func(o *Options) { o.Peers = []string{at} })
	waitForMembership(t, a, b, c)
	waitFor(t, "a has b's new address", func() bool { return a.member("b").Addr == b.Addr().String() })
}

func TestCrashOfMemberIsDetected(t *testing.T) {
	t.Parallel()
	nodes := startClusterWith(t, withFailureDetection, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]

	b.Close()
	waitFor(t, "a sees that b failed", func() bool { return a.member("b").State == Failed && a.sawEvent("b failed") })
}

func TestFailedMemberRejoinsAtNewAddress(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "a", "b")
	a := nodes[0]

	nodes[1].Close()
	a.reportFailure("b")

	b := startNode(t, "b", clusterKey, withPeer(a))
	waitForMembership(t, a, b)

	if got := a.member("b").Addr; got != b.Addr().String() {
		t.Errorf("a lists b at %s, want %s", got, b.Addr())
	}
	a.mustSend("b", "moved")
	waitFor(t, "the message arrives", func() bool { return b.receivedCount("a: moved") > 0 })
}

// All seed nodes are killed at once and restart before their failure is detected, knowing only each other. Push/pull
// runs only once an hour, so the other members must detect the restart through their pings.
func TestClusterRecoversWhenAllSeedsRestart(t *testing.T) {
	t.Parallel()
	seeds := []string{nextLoopbackAddr() + ":7946", nextLoopbackAddr() + ":7946"}
	start := func(name, at string) *testNode {
		return startNode(t, name, clusterKey, func(o *Options) {
			o.Bind = at
			o.Peers = seeds
			o.tuning = tuning{pushPullInterval: time.Hour}
		})
	}
	nodes := []*testNode{
		start("a", seeds[0]),
		start("b", seeds[1]),
		start("c", nextLoopbackAddr()+":7946"),
		start("d", nextLoopbackAddr()+":7946"),
	}
	waitForMembership(t, nodes...)

	for i := range seeds {
		nodes[i].Close()
	}
	for i, at := range seeds {
		nodes[i] = start(nodes[i].Name(), at)
	}

	waitForMembership(t, nodes...)
	for _, n := range nodes[2:] {
		for i := range seeds {
			seed := nodes[i]
			waitFor(t, n.Name()+" knows the new session of "+seed.Name(), func() bool {
				return n.sessionOf(seed.Name()) == seed.session
			})
		}
	}
}

// sessionOf returns the ID of the run of a member that this node knows.
func (n *testNode) sessionOf(name string) sessionID {
	n.members.mu.Lock()
	defer n.members.mu.Unlock()
	return n.members.members[name].meta.session
}

// nodeInSession returns a member as memberlist reports it. Each run of a member has its own session ID.
func nodeInSession(name string, session sessionID) *memberlist.Node {
	meta := nodeMeta{session: session, wireVersions: wireV1}
	return &memberlist.Node{Name: name, Addr: []byte{192, 0, 2, 7}, Port: DefaultPort, Meta: meta.encode()}
}

// wantMembersToContact checks how many members are due to be contacted, regardless of the rate limit. They then count
// as contacted.
func wantMembersToContact(t *testing.T, table *memberTable, when string, want int) {
	t.Helper()
	if got := len(table.takeUnsyncedMembers(0)); got != want {
		t.Errorf("%s: %d members are to be contacted, want %d", when, got, want)
	}
}

// A member that reports a new session in every ping acknowledgement is contacted only once per interval. A non-member
// is never contacted.
func TestRejoinOfRestartedMemberIsRateLimited(t *testing.T) {
	table := newMemberTable("self", wireV1, time.Now)
	table.update(nodeInSession("liar", sessionID{1}), Alive)

	for _, tt := range []struct {
		name    string
		session sessionID
	}{
		{"liar", sessionID{1}}, // the known session
		{"liar", sessionID{}},  // no session
		{"nobody", sessionID{2}},
		{"self", sessionID{2}},
	} {
		if restarted := table.recordAckSession(tt.name, tt.session); restarted {
			t.Errorf("recordAckSession(%s, %v) reported a restart, want none", tt.name, tt.session)
		}
	}

	// The member claims a thousand restarts within the interval of an hour.
	var session sessionID
	calls := 0
	for i := range 1000 {
		session = sessionID{2, byte(i), byte(i >> 8)}
		if restarted := table.recordAckSession("liar", session); !restarted {
			t.Fatalf("recordAckSession with new session %d reported no restart, want one", i)
		}
		calls += len(table.takeUnsyncedMembers(time.Hour))
	}
	if calls != 1 {
		t.Errorf("%d join attempts, want 1", calls)
	}
	wantMembersToContact(t, table, "after the interval", 1)

	// It announces its last session, and then fails.
	table.update(nodeInSession("liar", session), Alive)
	table.update(nodeInSession("liar", session), Failed)
	wantMembersToContact(t, table, "after the failure", 0)
}

// A restarted member that refutes a suspicion announces its new session before it acknowledges a ping. It still knows
// only its configured peers, so it must be contacted.
func TestMemberWithNewSessionIsContactedOnce(t *testing.T) {
	table := newMemberTable("self", wireV1, time.Now)
	first, second, third := sessionID{1}, sessionID{2}, sessionID{3}

	table.update(nodeInSession("peer", first), Alive)
	table.update(nodeInSession("peer", first), Alive)
	table.update(nodeInSession("self", first), Alive)
	table.update(nodeInSession("self", second), Alive)
	wantMembersToContact(t, table, "without a restart", 0)

	table.update(nodeInSession("peer", second), Alive)
	table.update(nodeInSession("peer", second), Alive)
	table.recordAckSession("peer", second)
	wantMembersToContact(t, table, "after a restart", 1)
	wantMembersToContact(t, table, "after the contact", 0)

	table.update(nodeInSession("peer", third), Alive)
	table.update(nodeInSession("peer", third), Failed)
	wantMembersToContact(t, table, "after a failure", 0)
}

// Host names of peers are resolved repeatedly, and a node does not contact its own name.
func TestPeerHostNamesAreResolvedRepeatedly(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	dns := map[string][]netip.Addr{}
	lookup := func(_ context.Context, host string) ([]netip.Addr, error) {
		mu.Lock()
		defer mu.Unlock()
		if a := dns[host]; a != nil {
			return a, nil
		}
		return nil, fmt.Errorf("no such host: %s", host)
	}

	hostA := nextLoopbackAddr()
	hostB := nextLoopbackAddr()
	// Both nodes listen on the same port, as in production. Node a chooses it.
	start := func(name, host, port string) *testNode {
		return startNode(t, name, clusterKey, func(o *Options) {
			o.Bind = host + ":" + port
			o.tuning.lookupHost = lookup
			o.Peers = []string{"mx1.example.org", "mx2.example.org"}
		})
	}

	// Neither name resolves yet.
	a := start("a", hostA, "0")
	waitFor(t, "a reports the lookup error", func() bool {
		m := a.member("mx2.example.org")
		return m.State == Unreached && strings.Contains(m.Problem, "no such host")
	})

	// The names resolve, but b is not running yet.
	mu.Lock()
	dns["mx1.example.org"] = []netip.Addr{netip.MustParseAddr(hostA)}
	dns["mx2.example.org"] = []netip.Addr{netip.MustParseAddr(hostB)}
	mu.Unlock()
	waitFor(t, "a no longer lists its own name as unreached", func() bool {
		return a.member("mx1.example.org").State == ""
	})
	waitFor(t, "a reports that the connection is refused", func() bool {
		return strings.Contains(a.member("mx2.example.org").Problem, "refused")
	})

	b := start("b", hostB, fmt.Sprint(a.Addr().Port()))
	waitForMembership(t, a, b)
	waitFor(t, "both names map to members", func() bool { return len(a.Members()) == 2 && len(b.Members()) == 2 })

	// b moves to a new address, and its DNS record is updated.
	b.Close()
	a.reportFailure("b")
	hostB = nextLoopbackAddr()
	mu.Lock()
	dns["mx2.example.org"] = []netip.Addr{netip.MustParseAddr(hostB)}
	mu.Unlock()

	// The new b has no configured peers.
	b = startNode(t, "b", clusterKey, func(o *Options) { o.Bind = fmt.Sprintf("%s:%d", hostB, a.Addr().Port()) })
	waitForMembership(t, a, b)
}

// A node with a wrong key or label can neither send to the cluster nor receive from it, whichever side connects.
func TestNodeWithWrongKeyCannotJoin(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, key, label string
		wantProblem      string // part of what the node reports about a member; any text if empty
	}{
		{name: "another key", key: testKey(99), wantProblem: "closed the connection"},
		{name: "no key", key: noKey},
		{name: "another label", key: clusterKey, label: "another", wantProblem: "closed the connection"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			nodes := startCluster(t, clusterKey, "a", "b")
			a, b := nodes[0], nodes[1]
			var packetsReceived atomic.Uint64
			wrong := startNode(t, "wrong", tt.key, func(o *Options) {
				o.Peers = []string{a.Addr().String(), b.Addr().String()}
				o.Label = tt.label
				o.tuning.onPacket = func([]byte) { packetsReceived.Add(1) }
			})

			// A member also tries to contact the misconfigured node.
			third := startNode(t, "third", clusterKey, func(o *Options) {
				o.Peers = []string{a.Addr().String(), wrong.Addr().String()}
			})
			waitForMembership(t, a, b, third)

			// Both sides notice the problem.
			before := a.Counters().Refused
			waitFor(t, "a has rejected three more attempts", func() bool { return a.Counters().Refused >= before+3 })
			waitFor(t, "the node sees that it is rejected", func() bool {
				problem := wrong.member(a.Addr().String()).Problem
				return problem != "" && strings.Contains(problem, tt.wantProblem)
			})
			waitFor(t, "third cannot reach it", func() bool {
				return third.member(wrong.Addr().String()).Problem != ""
			})

			// Nothing has passed in either direction.
			if n := packetsReceived.Load(); n != 0 {
				t.Errorf("the node received %d packets, want 0", n)
			}
			wantNoInput(t, wrong)
			for _, n := range []*testNode{a, b, third} {
				if m := n.member("wrong"); m.Name != "" {
					t.Errorf("%s lists %+v, want no such member", n.Name(), m)
				}
			}
		})
	}
}

// wantNoInput checks that a node has no peers and has accepted nothing.
func wantNoInput(t *testing.T, n *testNode) {
	t.Helper()
	if peers := n.Peers(); len(peers) != 0 {
		t.Errorf("%s has the peers %v, want none", n.Name(), peers)
	}
	if got := n.Counters(); got.Packets+got.Streams > 0 {
		t.Errorf("%s accepted %d packets and %d streams, want none", n.Name(), got.Packets, got.Streams)
	}
	if len(n.digests) > 0 {
		t.Errorf("%s received the digests %v, want none", n.Name(), n.digests)
	}
	if len(n.received) > 0 {
		t.Errorf("%s received the messages %v, want none", n.Name(), n.received)
	}
}

// Peers measure the offset of a wrong clock, and the node with that clock sees that it differs from the median.
func TestClockOffsetIsMeasured(t *testing.T) {
	t.Parallel()
	const off = 45 * time.Second
	a := startNode(t, "a", clusterKey, func(o *Options) { o.tuning.probeInterval = time.Second })
	nodes := []*testNode{a}
	for _, name := range []string{"b", "c", "wrong"} {
		nodes = append(nodes, startNode(t, name, clusterKey, func(o *Options) {
			o.Peers = []string{a.Addr().String()}
			o.tuning.probeInterval = time.Second // clocks are compared only by probes that are acknowledged in time
			if name == "wrong" {
				o.Now = func() time.Time { return time.Now().Add(off) }
			}
		}))
	}

	waitForMembership(t, nodes...)

	near := func(got, want time.Duration) bool { return (got - want).Abs() < 5*time.Second }
	waitFor(t, "a has measured the offset of the wrong clock", func() bool {
		m := a.member("wrong")
		if m.ClockOffset == nil || m.RTT == nil {
			return false
		}
		offset := time.Duration(*m.ClockOffset * float64(time.Second))
		return near(offset, off) && *m.RTT >= 0
	})
	waitFor(t, "the node with the wrong clock sees that it is ahead", func() bool {
		offset, peersCompared := nodes[3].ClockOffset()
		return peersCompared == 3 && near(offset, off)
	})
	waitFor(t, "a's clock agrees with the median", func() bool {
		offset, peersCompared := a.ClockOffset()
		return peersCompared == 3 && near(offset, 0)
	})
}

// Nodes without a common protocol version list each other as members but exchange no messages.
func TestWireVersionNegotiation(t *testing.T) {
	t.Parallel()
	a := startNode(t, "a", clusterKey, func(o *Options) { o.Wire = Wire{1, 2} })
	start := func(name string, wire Wire) *testNode {
		return startNode(t, name, clusterKey, func(o *Options) {
			o.Wire = wire
			o.Peers = []string{a.Addr().String()}
		})
	}
	b := start("b", Wire{2, 3})
	c := start("c", Wire{3, 3})
	for _, n := range []*testNode{a, b, c} {
		// Members also lists a configured peer that has not been reached yet.
		waitFor(t, n.Name()+" lists three members", func() bool {
			return n.memberlist.NumMembers() == 3 && len(n.Members()) == 3
		})
	}

	for _, tt := range []struct {
		n    *testNode
		peer string
		want uint32
	}{
		{a, "b", 2},
		{b, "a", 2},
		{b, "c", 3},
		{c, "b", 3},
		{a, "c", 0}, // no common version
		{c, "a", 0},
	} {
		if got := tt.n.member(tt.peer).Wire; got != tt.want {
			t.Errorf("%s uses version %d with %s, want %d", tt.n.Name(), got, tt.peer, tt.want)
		}
	}

	if m := a.member("c"); m.State != Incompatible || m.Problem == "" {
		t.Errorf("a lists c as %q with the problem %q, want %q with a problem", m.State, m.Problem, Incompatible)
	}
	if a.Send("c", []byte("x")) {
		t.Error("Send to the incompatible node c = true, want false")
	}
	if peers := a.Peers(); slices.Contains(peers, "c") {
		t.Errorf("a has the peers %v, want c left out", peers)
	}

	// A message from an incompatible node is not passed to the handler.
	target, _ := b.members.liveNode("a")
	before := a.Counters().Stranger
	packet := append(appendEnvelope(nil, kindMessage, "c"), "x"...)
	if err := c.memberlist.SendBestEffort(&target, packet); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "a rejects the message", func() bool { return a.Counters().Stranger > before })

	// The counter also includes c's digests, so wait until a later message has been handled.
	b.mustSend("a", "later")
	waitFor(t, "a receives b's message", func() bool { return a.receivedCount("b: later") > 0 })
	if a.receivedCount("c: x") != 0 {
		t.Error("the message reached the handler")
	}
}

func TestDuplicateNodeNameIsReported(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "a", "b")

	twin := startNodeJoining(t, "b", nodes[0])
	waitFor(t, "a reports the name conflict", func() bool {
		m := nodes[0].member("b")
		return strings.Contains(m.Problem, "same name") && strings.Contains(m.Problem, twin.Addr().String())
	})

	nodes[0].mustSend("b", "to the first")
	waitFor(t, "the original b receives the message", func() bool {
		return nodes[1].receivedCount("a: to the first") > 0
	})
}

func TestOpenRejectsInvalidOptions(t *testing.T) {
	loose := writeKeyFile(t, clusterKey)
	if err := os.Chmod(loose, 0o644); err != nil {
		t.Fatal(err)
	}
	used := startNode(t, "used", clusterKey, nil)
	good := writeKeyFile(t, clusterKey)

	for _, tt := range []struct {
		wantErr string
		opts    Options
	}{
		{"cluster key is required", Options{Name: "a", Bind: "0.0.0.0:0"}},
		{"cluster key is required", Options{Name: "a", Bind: "[::]:0"}},
		{"cluster key is required", Options{Name: "a", Bind: "192.0.2.1:0"}},
		{"cluster key is required", Options{Name: "a", Bind: "127.0.0.1:0", Advertise: "192.0.2.1"}},
		{"name", Options{Name: "", Bind: "127.0.0.1:0"}},
		{"name", Options{Name: "a b", Bind: "127.0.0.1:0"}},
		{"name", Options{Name: strings.Repeat("x", 65), Bind: "127.0.0.1:0"}},
		{"label", Options{Name: "a", Bind: "127.0.0.1:0", Label: strings.Repeat("x", 33)}},
		{"invalid listen address", Options{Name: "a", Bind: "mx1:7946", KeyFile: good}},
		{"mode 0644", Options{Name: "a", Bind: "127.0.0.1:0", KeyFile: loose}},
		{"no such file", Options{Name: "a", Bind: "127.0.0.1:0", KeyFile: loose + ".none"}},
		{"invalid peer", Options{Name: "a", Bind: "127.0.0.1:0", KeyFile: good, Peers: []string{"mx2:0"}}},
		{"invalid peer", Options{Name: "a", Bind: "127.0.0.1:0", KeyFile: good, Peers: []string{"a/b"}}},
		{"in use", Options{Name: "a", Bind: used.Addr().String(), KeyFile: good}},
		{"invalid advertise address", Options{Name: "a", Bind: "127.0.0.1:0", KeyFile: good, Advertise: "0.0.0.0"}},
		{"invalid advertise address", Options{Name: "a", Bind: "127.0.0.1:0", KeyFile: good, Advertise: "::ffff:0:0"}},
	} {
		node, err := Open(tt.opts)
		if err == nil {
			node.Close()
			t.Errorf("Open(%+v) succeeded, want an error containing %q", tt.opts, tt.wantErr)
			continue
		}

		if !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("Open(%+v) = %v, want an error containing %q", tt.opts, err, tt.wantErr)
		}
		var hinted interface{ HintText() string }
		if !errors.As(err, &hinted) || hinted.HintText() == "" {
			t.Errorf("Open(%+v) = %v, want an error with a hint", tt.opts, err)
		}
	}
}

// Close is called twice while messages are being sent, and Leave is called afterwards.
func TestCloseIsIdempotentUnderTraffic(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]

	stop := make(chan struct{})
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				case <-time.After(100 * time.Microsecond): // leave CPU time for the nodes
					a.Stream("b", make([]byte, 1000))
					b.Stream("a", make([]byte, 1000))
					a.Members()
				}
			}
		})
	}
	waitFor(t, "traffic flows", func() bool { return a.Counters().SentBatches > 5 })

	for range 2 {
		if err := b.Close(); err != nil && !errors.Is(err, io.EOF) {
			t.Errorf("Close() = %v, want nil or EOF", err)
		}
	}
	if err := b.Leave(time.Second); err != nil {
		t.Errorf("Leave after Close = %v, want nil", err)
	}

	close(stop)
	wg.Wait()
}
