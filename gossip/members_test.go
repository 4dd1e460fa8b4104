package gossip

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

func TestGoodbyeOfEndedSessionIsIgnoredAfterReplayedAliveMessage(t *testing.T) {
	members := newMemberTable("a", wireV1, time.Now)
	first := sessionID{1}
	second := sessionID{2}

	// b leaves, returns in a second session, and fails.
	members.update(nodeInSession("b", first), Alive)
	members.recordGoodbye("b", first)
	members.update(nodeInSession("b", first), Left)
	members.update(nodeInSession("b", second), Alive)
	members.update(nodeInSession("b", second), Failed)

	// An attacker replays the messages of the first session.
	members.update(nodeInSession("b", first), Alive)
	members.recordGoodbye("b", first)
	if members.hasSentGoodbye("b") {
		t.Error("the goodbye of an ended session was accepted")
	}

	// b itself can still leave.
	members.update(nodeInSession("b", second), Alive)
	members.recordGoodbye("b", second)
	if !members.hasSentGoodbye("b") {
		t.Error("the goodbye of the current session was ignored")
	}
}

// announceFakeMembers passes count alive messages to a node, for members that are numbered from first.
func announceFakeMembers(to *testNode, first, count int) {
	type aliveMessage struct {
		Incarnation uint32
		Node        string
		Addr        []byte
		Port        uint16
		Meta        []byte
		Vsn         []uint8
	}
	meta := nodeMeta{session: sessionID{1}, wireVersions: wireV1}.encode()

	for i := first; i < first+count; i++ {
		alive := aliveMessage{
			Incarnation: 1,
			Node:        fmt.Sprintf("fake%d", i),
			Addr:        []byte{127, 99, byte(i >> 8), byte(i)},
			Port:        DefaultPort,
			Meta:        meta,
			Vsn:         []uint8{1, 5, 2, 0, 0, 0}, // memberlist's lowest, highest and current version
		}
		to.injectMessage(typeAlive, alive)
	}
}

// An attacker with the key announces thousands of fake members. The table stays bounded and no real member is evicted.
// Real members can rejoin and new hosts can join, even while the flood continues.
func TestFakeMemberFloodDoesNotLockOutRealHosts(t *testing.T) {
	// This test is not parallel, because the flood would starve the nodes of other tests.
	a := startNode(t, "a", clusterKey, nil)
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)
	since := a.member("b").Since

	fakes := 0
	flood := func(count int) {
		announceFakeMembers(a, fakes, count)
		fakes += count
	}
	wantAtMost := func(when string, limit int) {
		t.Helper()
		if n := len(a.Members()); n > limit {
			t.Errorf("%s: a lists %d members, want at most %d", when, n, limit)
		}
	}

	// The real member is unaffected by the flood.
	flood(1000)
	waitFor(t, "the table is nearly full", func() bool { return len(a.Members()) > maxMembers*4/5 })
	flood(1000)
	wantAtMost("after the flood", maxMembers)
	if m := a.member("b"); m.State != Alive || !m.Since.Equal(since) {
		t.Errorf("after the flood, b is %q since %v, want %q since %v", m.State, m.Since, Alive, since)
	}
	a.mustSend("b", "after")
	waitFor(t, "b receives a's message", func() bool { return b.receivedCount("a: after") > 0 })

	// It can restart.
	at := b.Addr().String()
	b.Close()
	b = startNode(t, "b", clusterKey, func(o *Options) {
		o.Bind = at
		o.Peers = []string{a.Addr().String()}
	})
	waitFor(t, "a receives a message from the restarted b", func() bool {
		return b.Send("a", []byte("again")) && a.receivedCount("b: again") > 0
	})
	wantAtMost("after b restarted", maxMembers)

	// A new host joins while the flood continues.
	c := startNodeJoining(t, "c", a)
	waitFor(t, "a receives a message from the new host", func() bool {
		flood(100)
		return c.Send("a", []byte("hello")) && a.receivedCount("c: hello") > 0
	})
	waitFor(t, "the new host receives a's message", func() bool {
		flood(100)
		return a.Send("c", []byte("welcome")) && c.receivedCount("a: welcome") > 0
	})
	wantAtMost("after c joined", maxMembers+maxOverflowPerHost)
}

// tryToAdmit adds a member at an address to the table if the table accepts it, and reports whether it did.
func tryToAdmit(table *memberTable, name, addr string) bool {
	node := &memberlist.Node{Name: name, Addr: net.ParseIP(addr), Port: DefaultPort, PMin: 1, PMax: 5, PCur: 2}
	if err := table.admit(node); err != nil {
		return false
	}
	table.update(node, Alive)
	return true
}

// A full member table accepts additional members only from authenticated hosts, and only a few per host.
func TestFullMemberTableAdmitsAuthenticatedHosts(t *testing.T) {
	table := newMemberTable("me", wireV1, time.Now)

	for i := range maxMembers {
		addr := fmt.Sprintf("192.0.2.%d", i%250+1)
		if ok := tryToAdmit(table, fmt.Sprintf("fake%d", i), addr); !ok {
			t.Fatalf("the table is full with %d members, want room for %d", i, maxMembers)
		}
	}

	// Two hosts prove that they hold the key. An IPv6 host stands for its /64. Each address tries to add 20 members.
	table.recordAuthenticated(netip.MustParseAddr("198.51.100.1"))
	table.recordAuthenticated(netip.MustParseAddr("2001:db8::1"))
	for _, tt := range []struct {
		addr string
		want int
	}{
		{"203.0.113.9", 0},
		{"198.51.100.1", maxOverflowPerHost},
		{"198.51.100.2", 0},
		{"2001:db8::2", maxOverflowPerHost},
		{"2001:db8:0:1::1", 0},
	} {
		admitted := 0
		for i := range 20 {
			name := fmt.Sprintf("at%s-%d", strings.ReplaceAll(tt.addr, ":", "-"), i)
			if ok := tryToAdmit(table, name, tt.addr); ok {
				admitted++
			}
		}
		if admitted != tt.want {
			t.Errorf("%d members at %s were admitted, want %d", admitted, tt.addr, tt.want)
		}
	}

	// Even an attacker with the key and a whole network can at most double the table.
	for i := range 10_000 {
		a := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		table.recordAuthenticated(a)
		tryToAdmit(table, fmt.Sprintf("net%d", i), a.String())
	}
	if got := len(table.members); got != 2*maxMembers {
		t.Errorf("the table has %d members, want %d", got, 2*maxMembers)
	}
	if got := len(table.authenticatedAt); got > maxAuthenticatedHosts {
		t.Errorf("the table has %d authenticated hosts, want at most %d", got, maxAuthenticatedHosts)
	}
}

func fillMemberTable(table *memberTable) {
	for i := range maxMembers {
		tryToAdmit(table, fmt.Sprintf("fake%d", i), "127.255.0.1")
	}
}

func TestAuthenticationOfHostExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const host = "198.51.100.1"
		table := newMemberTable("me", wireV1, time.Now)
		fillMemberTable(table)
		table.recordAuthenticated(netip.MustParseAddr(host))

		time.Sleep(authenticatedHostTTL)
		if !tryToAdmit(table, "early", host) {
			t.Error("a full table rejects a host that has just used the key")
		}
		time.Sleep(time.Second)
		if tryToAdmit(table, "late", host) {
			t.Error("a full table admits a host that has not used the key recently")
		}
	})
}

func TestOnlyClusterKeyAuthenticatesHost(t *testing.T) {
	node := startNode(t, "me", clusterKey, nil)
	fillMemberTable(node.members)
	message := append(encodeMessage(typeUser, userHeader{1}), 0)

	for _, key := range []string{testKey(99), clusterKey} {
		request := withLabel(defaultLabel, encryptedStream(key, encryptionVersion, message))
		sendTo(t, "tcp", node.transport.advertiseAddr.String(), request)

		if got, want := tryToAdmit(node.members, "new", "127.0.0.1"), key == clusterKey; got != want {
			t.Errorf("a full table admits the sender = %t, want %t", got, want)
		}
	}
}
