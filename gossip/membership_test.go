package gossip

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// stop stops a node as the agent does, and returns the state for its next run.
func (n *testNode) stop() []byte {
	state := n.State()
	_ = n.Leave(10 * time.Second) // a timeout only means that the peers must detect the failure
	n.Close()
	return state
}

func decodeState(t *testing.T, state []byte) (list []savedMember) {
	t.Helper()
	if err := json.Unmarshal(state, &list); err != nil {
		t.Fatalf("decoding the state %q: %v", state, err)
	}
	return list
}

// savedNames returns the sorted names in a result of Cluster.State.
func savedNames(t *testing.T, state []byte) (names []string) {
	t.Helper()
	for _, m := range decodeState(t, state) {
		names = append(names, m.Name)
	}
	slices.Sort(names)
	return names
}

// waitForAddr waits until the peers list n as alive at its current address.
func waitForAddr(t *testing.T, n *testNode, peers ...*testNode) {
	t.Helper()
	for _, p := range peers {
		waitFor(t, fmt.Sprintf("%s lists %s at %s", p.Name(), n.Name(), n.Addr()), func() bool {
			m := p.member(n.Name())
			return m.State == Alive && m.Addr == n.Addr().String()
		})
	}
}

// hasConflicts reports whether n knows of a name that is claimed from two addresses.
func hasConflicts(n *testNode) bool {
	return len(n.members.dueConflicts(time.Now().Add(time.Hour))) > 0
}

// The only configured peer stays down while the other nodes restart. One of them gets a new address while it is
// stopped. The other one has stopped first, so it is saved as a member that left.
func TestRestartedNodesFindEachOtherWithoutConfiguredPeer(t *testing.T) {
	t.Parallel()
	for _, key := range []string{clusterKey, noKey} {
		nodes := startClusterWith(t, withFailureDetection, key, "seed", "b", "c")
		seed, b, c := nodes[0], nodes[1], nodes[2]

		seed.stop()
		stateB := b.stop()
		// The announcement of a leave is not acknowledged, so c may see a failure instead.
		waitFor(t, "c sees that b has stopped", func() bool { return c.member("b").State != Alive })
		stateC := c.stop()

		peers := []string{seed.Addr().String()}
		c = startNode(t, "c", key, func(o *Options) {
			o.Peers = peers
			o.State = stateC
		})
		b = startNode(t, "b", key, func(o *Options) {
			o.Peers = peers
			o.State = stateB
			o.Bind = b.Addr().String()
		})
		waitForMembership(t, b, c)
	}
}

// A node that has saved no addresses is contacted by the members that it left.
func TestMemberThatLeftIsContacted(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]

	b.stop()
	waitFor(t, "a sees that b left", func() bool { return a.member("b").State == Left })

	b = startNode(t, "b", clusterKey, func(o *Options) { o.Bind = b.Addr().String() })
	waitForMembership(t, a, b)
}

// A node of another cluster with the same key and label gets the address of a former member.
func TestReusedAddressDoesNotMergeClusters(t *testing.T) {
	t.Parallel()
	other := startNode(t, "other", clusterKey, nil)
	state, _ := json.Marshal([]savedMember{{Name: "b", Addr: other.Addr(), Config: configHash("a", nil)}})

	a := startNode(t, "a", clusterKey, func(o *Options) { o.State = state })
	waitFor(t, "a has contacted the address three times", func() bool {
		return other.Counters().Streams >= 3 || len(a.Peers()) > 0
	})

	if a.member("other").Name != "" || len(other.Members()) != 1 {
		t.Errorf("after contacting the address, the nodes list %v and %v, want neither to list the other",
			a.Members(), other.Members())
	}
}

func TestSavedMembersApplyOnlyToTheirConfig(t *testing.T) {
	t.Parallel()
	// Nothing listens at these addresses.
	seed := nextLoopbackAddr() + ":1"
	second := nextLoopbackAddr() + ":1"
	other := nextLoopbackAddr() + ":1"
	// open runs a node with a saved state, and returns the state that it saves.
	open := func(name string, state []byte, peers ...string) []byte {
		n := startNode(t, name, clusterKey, func(o *Options) {
			o.Peers = peers
			o.State = state
		})
		return n.stop()
	}

	// Both states list two members. The first does not record the config. The second is that of a node named "a"
	// with both members as its configured peers.
	withoutConfig := fmt.Appendf(nil, `[{"name":"seed","addr":%q},{"name":"second","addr":%q}]`, seed, second)
	current := open("a", withoutConfig, seed, second)

	for _, tt := range []struct {
		change   string
		state    []byte
		name     string
		peers    []string
		wantKept int
	}{
		{"nothing", current, "a", []string{seed, second}, 2},
		{"order of the peers", current, "a", []string{second, seed}, 2},
		{"name", current, "copy", []string{seed, second}, 0},
		{"other peer", current, "a", []string{other}, 0},
		{"peer added", current, "a", []string{seed, second, other}, 0},
		{"peer removed", current, "a", []string{seed}, 0},
		{"no peers", current, "a", nil, 0},
		{"no config saved", withoutConfig, "a", []string{seed}, 2},
		{"no config saved, other peer", withoutConfig, "a", []string{other}, 0},
		{"no config saved, no peers", withoutConfig, "a", nil, 0},
	} {
		state := open(tt.name, tt.state, tt.peers...)
		if got := savedNames(t, state); len(got) != tt.wantKept {
			t.Errorf("%s: kept the members %v, want %d members", tt.change, got, tt.wantKept)
		}
	}
}

// tableNode returns a member at the address 192.0.2.host.
func tableNode(name string, host byte) *memberlist.Node {
	meta := nodeMeta{session: sessionID{1}, wireVersions: wireV1}
	return &memberlist.Node{Name: name, Addr: []byte{192, 0, 2, host}, Port: DefaultPort, Meta: meta.encode()}
}

// Missing members are forgotten after a week. They age by the trusted time, also across restarts. A live member does
// not age while this node is stopped.
func TestMissingMembersExpire(t *testing.T) {
	const day = 24 * time.Hour
	trusted := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	wall := trusted
	newTable := func() *memberTable {
		table := newMemberTable("self", wireV1, func() time.Time { return wall })
		table.trustedNow = func() time.Time { return trusted }
		return table
	}
	// expireAndWantSaved removes the expired members, checks the names of the others, and returns the saved state.
	expireAndWantSaved := func(when string, table *memberTable, want ...string) []byte {
		t.Helper()
		table.expireMissing()
		state, _ := json.Marshal(table.save())
		if got := savedNames(t, state); !slices.Equal(got, want) {
			t.Errorf("%s: saved %v, want %v", when, got, want)
		}
		return state
	}

	running := newTable()
	running.update(tableNode("alive", 1), Alive)
	running.update(tableNode("failed", 2), Failed)
	running.update(tableNode("left", 3), Left)
	running.update(tableNode("self", 9), Alive)

	wall = wall.Add(90 * day)
	state := expireAndWantSaved("after a clock step of 90 days", running, "alive", "failed", "left")

	trusted = trusted.Add(6 * day)
	restarted := newTable()
	restarted.restore(decodeState(t, state))
	expireAndWantSaved("after a restart on day 6", restarted, "alive", "failed", "left")

	trusted = trusted.Add(2 * day)
	expireAndWantSaved("on day 8 without a restart", running, "alive")
	expireAndWantSaved("on day 8 after the restart", restarted, "alive")

	trusted = trusted.Add(6 * day)
	expireAndWantSaved("8 days after the restart", restarted)
}

func TestSavedMembersAreValidatedAndLimited(t *testing.T) {
	table := newMemberTable("self", wireV1, time.Now)
	const invalid = `[{"name":"self","addr":"192.0.2.1:1"},{"name":"a b","addr":"192.0.2.1:1"},{"name":"a"},
		{"name":"b","addr":"0.0.0.0:1"},{"name":"c","addr":"192.0.2.1:0"},{"name":"d","addr":"[ff02::1]:1"}]`
	table.restore(decodeState(t, []byte(invalid)))
	if got := table.save(); len(got) != 0 {
		t.Errorf("restoring invalid members: got %v, want none", got)
	}

	// Of too many members, the live ones are saved first.
	var many []savedMember
	for i := range 2 * maxSavedMembers {
		many = append(many, savedMember{Name: fmt.Sprint("n", i), Addr: netip.MustParseAddrPort("[2001:db8::1]:7946")})
	}
	table.restore(many)
	table.update(tableNode("z", 1), Alive)
	if got := table.save(); len(got) != maxSavedMembers || got[0].Name != "z" {
		t.Errorf("saved %d members starting with %s, want %d starting with the live member z",
			len(got), got[0].Name, maxSavedMembers)
	}
}

func TestDamagedStateIsIgnored(t *testing.T) {
	n := startNode(t, "a", clusterKey, func(o *Options) { o.State = []byte("{damaged") })
	if got := savedNames(t, n.State()); len(got) != 0 {
		t.Errorf("opening with a damaged state: saved %v, want no members", got)
	}
}

// A node crashes and returns on another address. No probes are sent, so the peers never detect the failure.
func TestNodeReclaimsNameAtNewAddress(t *testing.T) {
	t.Parallel()
	for _, key := range []string{clusterKey, noKey} {
		nodes := startClusterWith(t, withoutProbes, key, "a", "b", "c")
		a, oldC := nodes[0], nodes[2]
		oldC.AdvertiseAlerts([]uint32{1}) // raises the incarnation number above that of a new node
		waitFor(t, "a has the new metadata of c", func() bool { return a.member("c").Told != nil })

		state := oldC.State()
		oldC.Close()
		newC := startNode(t, "c", key, func(o *Options) {
			o.Peers = []string{a.Addr().String()}
			o.State = state
			o.tuning.probeInterval = noProbes
		})
		nodes[2] = newC

		waitFor(t, "all nodes have resolved the conflict", func() bool {
			resolved := true
			for _, n := range nodes {
				m := n.member("c")
				if m.Problem != "" {
					t.Fatalf("after c moved, %s reports %q, want no problem", n.Name(), m.Problem)
				}
				moved := m.State == Alive && m.Addr == newC.Addr().String()
				resolved = resolved && moved && !hasConflicts(n)
			}
			return resolved
		})
	}
}

// A node that has changed only its advertised address still responds at the old one.
func TestNodeReclaimsNameFromAnotherAddressOfItsHost(t *testing.T) {
	t.Parallel()
	a := startNode(t, "a", clusterKey, nil)
	start := func(bind string) *testNode {
		return startNode(t, "b", clusterKey, func(o *Options) {
			o.Bind = bind
			o.Advertise = nextLoopbackAddr()
			o.Peers = []string{a.Addr().String()}
		})
	}

	b := start("0.0.0.0:0")
	waitForAddr(t, b, a)

	b.Close()
	b = start(fmt.Sprint("0.0.0.0:", b.Addr().Port()))
	waitForAddr(t, b, a)
	waitFor(t, "no conflict remains", func() bool { return !hasConflicts(a) && !hasConflicts(b) })
}

// The node announces its new address once, and does not reclaim its name.
func TestNewAddressIsContactedAfterOldOneFails(t *testing.T) {
	t.Parallel()
	nodes := startClusterWith(t, withFailureDetection, clusterKey, "a", "b")
	a := nodes[0]

	nodes[1].Close()
	b := startNode(t, "b", clusterKey, nil)
	a.members.recordConflict("b", b.Addr())
	waitForAddr(t, b, a)
}

// The second node with a name and its peer report the duplicate. When the first node stops, the second replaces it.
func TestDuplicateNameIsReportedUntilOneNodeStops(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "a", "b")
	a, first := nodes[0], nodes[1]

	second := startNode(t, "b", clusterKey, withPeer(a))
	for _, n := range []*testNode{a, second} {
		waitFor(t, n.Addr().String()+" reports the duplicate", func() bool {
			return strings.Contains(n.member("b").Problem, "same name")
		})
	}
	if got := a.member("b").Addr; got != first.Addr().String() {
		t.Errorf("with two nodes named b, a lists %s, want the first one at %s", got, first.Addr())
	}

	first.Close()
	waitForAddr(t, second, a)
	waitFor(t, "the reports are cleared", func() bool {
		return a.member("b").Problem == "" && second.member("b").Problem == ""
	})
}

// Each change is gossiped to only one node and there is no push/pull, so most nodes miss most joins.
func TestMissedJoinsAreRepaired(t *testing.T) {
	t.Parallel()
	var nodes []*testNode
	for i := range 8 {
		nodes = append(nodes, startNode(t, fmt.Sprint("n", i), clusterKey, func(o *Options) {
			o.tuning.noRetransmits = true
			o.tuning.pushPullInterval = time.Hour
			if i > 0 {
				o.Peers = []string{nodes[i-1].Addr().String()}
			}
		}))
		waitFor(t, "the new node has joined", func() bool { return i == 0 || len(nodes[i].Peers()) > 0 })
	}
	waitForMembership(t, nodes...)
}

// Nodes compare a checksum of their member lists in each ping, and exchange the lists once for each new difference.
func TestLastingListDifferenceCausesOneExchange(t *testing.T) {
	ours := newMemberTable("a", wireV1, time.Now)
	theirs := newMemberTable("b", wireV1, time.Now)
	pingAndWantExchanges := func(when string, want int) {
		t.Helper()
		ours.recordAckChecksum("b", theirs.checksum())
		wantMembersToContact(t, ours, when, want)
	}

	ours.update(tableNode("a", 1), Alive)
	ours.update(tableNode("b", 2), Alive)
	theirs.update(tableNode("b", 2), Alive)
	theirs.update(tableNode("a", 1), Alive)
	pingAndWantExchanges("with equal lists", 0)

	theirs.update(tableNode("c", 3), Alive)
	pingAndWantExchanges("with a member missing", 1)
	pingAndWantExchanges("with the same member missing", 0)

	ours.update(tableNode("c", 4), Alive)
	pingAndWantExchanges("with different addresses", 1)

	ours.update(tableNode("c", 4), Failed)
	theirs.update(tableNode("c", 3), Left)
	pingAndWantExchanges("after the member is gone", 0)
}

func TestStateChangesOnlyWithMembership(t *testing.T) {
	now := time.Now()
	c := openOffline(t, Options{Name: "self", Now: func() time.Time { return now }})
	for i := range 20 {
		state := Alive
		if i%2 == 1 {
			state = Failed
		}
		c.members.update(tableNode(fmt.Sprint("n", i), byte(1+i)), state)
	}

	before := c.State()
	now = now.Add(time.Hour)
	if after := c.State(); !bytes.Equal(after, before) {
		t.Errorf("state after an idle hour: got %s, want %s", after, before)
	}
}

// The nodes use the production intervals, and all join through the first one at the same time.
func TestFiftyNodesFormCluster(t *testing.T) {
	testenv.Require(t, testenv.Long)
	var nodes []*testNode
	for i := range 50 {
		nodes = append(nodes, startNode(t, fmt.Sprint("n", i), clusterKey, func(o *Options) {
			o.tuning = tuning{}
			o.Log = nil
			if i > 0 {
				o.Peers = []string{nodes[0].Addr().String()}
			}
		}))
	}

	waitFor(t, "all nodes list each other", func() bool {
		return !slices.ContainsFunc(nodes, func(n *testNode) bool { return len(n.Peers()) < len(nodes)-1 })
	})
}

// Peers still gossip about the previous run of a node that restarts. It must not read that before it lists itself.
func TestNodeReadsNoPacketBeforeItListsItself(t *testing.T) {
	t.Parallel()
	previous := startNode(t, "a", clusterKey, nil)
	previous.Close()
	conn, err := net.Dial("udp", previous.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	var recorder packetRecorder
	sendPacket := sync.OnceFunc(func() {
		_, _ = conn.Write([]byte("gossip"))
		time.Sleep(100 * time.Millisecond)
		if got := len(recorder.packets()); got != 0 {
			t.Errorf("the node read %d packets before it listed itself, want none", got)
		}
	})
	startNode(t, "a", clusterKey, func(o *Options) {
		o.Bind = previous.Addr().String()
		o.tuning.onPacket = recorder.record
		o.Now = func() time.Time { // first called to store the node's own record
			sendPacket()
			return time.Now()
		}
	})
	waitFor(t, "the node has read the packet", func() bool { return len(recorder.packets()) == 1 })
}
