package gossip

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	mrand "math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"

	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// encryptWith encrypts like memberlist, but accepts any plaintext and either encryption version.
func encryptWith(key string, version byte, plain, additionalData []byte) []byte {
	k, err := ParseKey(key)
	if err != nil {
		panic(err)
	}
	b, _ := aes.NewCipher(k)
	g, _ := cipher.NewGCM(b)
	nonce := make([]byte, nonceSize)
	_, _ = rand.Read(nonce)
	return g.Seal(append([]byte{version}, nonce...), nonce, plain, additionalData)
}

func withLabel(label string, b []byte) []byte {
	return append(append([]byte{typeLabel, byte(len(label))}, label...), b...)
}

func encryptedPacket(key string, version byte, plain []byte) []byte {
	return withLabel(defaultLabel, encryptWith(key, version, plain, []byte(defaultLabel)))
}

// encryptedStream returns an encrypted stream frame without the label header.
func encryptedStream(key string, version byte, plain []byte) []byte {
	head := binary.BigEndian.AppendUint32([]byte{typeEncrypt}, uint32(1+nonceSize+len(plain)+tagSize))
	return append(head, encryptWith(key, version, plain, append(bytes.Clone(head), defaultLabel...))...)
}

// poisonFrames are inputs with which a holder of the key can crash an unprotected memberlist node.
var poisonFrames = map[string]struct {
	stream    bool
	frame     []byte
	wantPanic string // expected panic message
}{
	"empty stream":   {true, withLabel(defaultLabel, encryptedStream(testKey(1), 1, nil)), "index out of range"},
	"padding":        {false, encryptedPacket(testKey(1), 0, bytes.Repeat([]byte{255}, 16)), "slice bounds out of range"},
	"stream padding": {true, withLabel(defaultLabel, encryptedStream(testKey(1), 0, bytes.Repeat([]byte{255}, 16))), "slice bounds out of range"},
}

func sendTo(t testing.TB, addr string, stream bool, b []byte) {
	t.Helper()
	network := "udp"
	if stream {
		network = "tcp"
	}
	c, err := net.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Write(b); err != nil {
		t.Fatal(err)
	}
	if stream {
		_ = c.SetReadDeadline(time.Now().Add(20 * time.Second))
		if b, err := io.ReadAll(c); len(b) > 0 {
			t.Errorf("unexpected response %q, %v", b, err)
		}
	}
}

// TestBareMemberlistHelperProcess is not a real test. It is the subprocess that
// TestNodeSurvivesFramesThatCrashMemberlist crashes.
func TestBareMemberlistHelperProcess(t *testing.T) {
	what := os.Getenv("MXSHIELD_TEST_POISON")
	if what == "" {
		return // this is not the child process of another test
	}
	key, _ := ParseKey(testKey(1))
	c := memberlist.DefaultLANConfig()
	c.Name = "victim"
	c.BindAddr = "127.0.0.1"
	c.BindPort = 0
	c.AdvertiseAddr = "127.0.0.1"
	c.SecretKey = key
	c.Label = defaultLabel
	c.Logger = log.New(io.Discard, "", 0)
	m, err := memberlist.Create(c)
	if err != nil {
		t.Fatal(err)
	}
	p := poisonFrames[what]
	network := "udp"
	if p.stream {
		network = "tcp"
	}
	s, err := net.Dial(network, m.LocalNode().Address())
	if err != nil {
		t.Fatal(err)
	}
	for range 50 { // a datagram may be lost, so repeat until the process crashes
		_, _ = s.Write(p.frame)
		time.Sleep(100 * time.Millisecond)
	}
	t.Fatal("memberlist did not crash")
}

// If the first half of this test fails because memberlist no longer crashes, the library has been fixed and the
// validation in the transport can be simplified.
func TestNodeSurvivesFramesThatCrashMemberlist(t *testing.T) {
	t.Parallel()
	victim := startCluster(t, testKey(1), "a", "b")
	a, b := victim[0], victim[1]
	for what, p := range poisonFrames {
		cmd := exec.Command(os.Args[0], "-test.run", "^TestBareMemberlistHelperProcess$")
		cmd.Env = append(os.Environ(), "MXSHIELD_TEST_POISON="+what)
		out, err := cmd.CombinedOutput()
		if err == nil || !strings.Contains(string(out), "panic: ") || !strings.Contains(string(out), p.wantPanic) {
			t.Errorf("%s: memberlist alone: %v\n%.2000s", what, err, out)
		}
		before := a.Counters()
		sendTo(t, a.Addr().String(), p.stream, p.frame)
		waitFor(t, "the rejection is counted", func() bool {
			c := a.Counters()
			return c.Malformed+c.Refused > before.Malformed+before.Refused
		})
	}
	// A response can be malicious too. Node a connects to a listener that responds with such a frame.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write(poisonFrames["empty stream"].frame[2+len(defaultLabel):])
			_, _ = io.Copy(io.Discard, c)
			c.Close()
		}
	}()
	before := a.Counters().Malformed
	if _, err := a.memberlist.Join([]string{"x/" + l.Addr().String()}); err == nil {
		t.Error("the malicious response was accepted")
	}
	if a.Counters().Malformed == before {
		t.Error("the malicious response was not counted")
	}
	if !b.Send("a", []byte("alive?")) {
		t.Fatal("Send returned false")
	}
	waitFor(t, "a still receives messages", func() bool { return a.receivedCount("b: alive?") > 0 })
}

func startNodeJoining(t testing.TB, name string, to *testNode) *testNode {
	return startNode(t, name, testKey(1), func(o *Options) { o.Peers = []string{to.Addr().String()} })
}

// Valid packets and streams pass, and a single defect in any layer causes a rejection.
func TestFrameValidation(t *testing.T) {
	key, _ := ParseKey(testKey(1))
	s := &frameCodec{label: defaultLabel}
	if err := s.setKeys([][]byte{key}); err != nil {
		t.Fatal(err)
	}
	user := []byte{typeUser, 1, 2, 3}
	ping := append([]byte{typePing}, "\x81\xa5SeqNo\x01"...)
	compound := func(parts ...[]byte) []byte {
		b := []byte{typeCompound, byte(len(parts))}
		for _, p := range parts {
			b = binary.BigEndian.AppendUint16(b, uint16(len(p)))
		}
		return append(b, bytes.Join(parts, nil)...)
	}
	good := encryptedPacket(testKey(1), 1, ping)
	for _, c := range []struct {
		what string
		b    []byte
		want error
	}{
		{"ping", good, nil},
		{"user", encryptedPacket(testKey(1), 1, user), nil},
		{"compound", encryptedPacket(testKey(1), 1, compound(ping, ping)), nil},
		{"empty compound", encryptedPacket(testKey(1), 1, compound()), nil},
		{"nothing", nil, errWrongLabel},
		{"no label", good[2+len(defaultLabel):], errWrongLabel},
		{"another label", withLabel("other", good[2+len(defaultLabel):]), errWrongLabel},
		{"relabelled", withLabel("mxshielD", good[2+len(defaultLabel):]), errWrongLabel},
		{"another key", encryptedPacket(testKey(2), 1, ping), errDecrypt},
		{"not encrypted", withLabel(defaultLabel, ping), errDecrypt},
		{"cut", good[:len(good)-1], errDecrypt},
		{"empty", encryptedPacket(testKey(1), 1, nil), errDecrypt},
		{"old version", encryptedPacket(testKey(1), 0, bytes.Repeat([]byte{16}, 32)), errDecrypt},
		{"too long", encryptedPacket(testKey(1), 1, append(bytes.Clone(user), make([]byte, maxUDPPayload)...)), errTooLong},
		{"compressed", encryptedPacket(testKey(1), 1, []byte{9, 0}), errMalformed},
		{"push/pull", encryptedPacket(testKey(1), 1, []byte{typePushPull, 0}), errMalformed},
		{"compound in compound", encryptedPacket(testKey(1), 1, compound(compound(ping))), errMalformed},
		{"user in compound", encryptedPacket(testKey(1), 1, compound(ping, user)), errMalformed},
		{"compressed in compound", encryptedPacket(testKey(1), 1, compound([]byte{9, 0})), errMalformed},
		{"empty part", encryptedPacket(testKey(1), 1, compound(nil)), errMalformed},
		{"cut compound", encryptedPacket(testKey(1), 1, compound(ping, ping)[:20]), errMalformed},
		{"more than the compound", encryptedPacket(testKey(1), 1, append(compound(ping), 0)), errMalformed},
		{"long word in compound", encryptedPacket(testKey(1), 1, compound(ping, []byte("\x04\x81\xa4Meta\xc6\x7f\xff\xff\xff"))), errMalformed},
		{"more than the ping", encryptedPacket(testKey(1), 1, append(bytes.Clone(ping), 0)), errMalformed},
		{"checksum", encryptedPacket(testKey(1), 1, append([]byte{typeCRC, 0, 0, 0, 0}, ping...)), errMalformed},
	} {
		if _, err := s.openPacket(nil, c.b); err != c.want {
			t.Errorf("packet: %s: %v, want %v", c.what, err, c.want)
		}
	}
	header := func(t byte, fields string) []byte { return append([]byte{t}, fields...) }
	ack := append([]byte{typeAck}, ping[1:]...)
	pushPull := header(typePushPull, "\x83\xa5Nodes\x00\xacUserStateLen\x00\xa4Join\xc3")
	for _, c := range []struct {
		what          string
		b             []byte
		fromInitiator bool
		want          error
	}{
		{"push/pull", encryptedStream(testKey(1), 1, pushPull), true, nil},
		{"answered", encryptedStream(testKey(1), 1, pushPull), false, nil},
		{"ping", encryptedStream(testKey(1), 1, ping), true, nil},
		{"ping as an answer", encryptedStream(testKey(1), 1, ping), false, errMalformed},
		{"ack", encryptedStream(testKey(1), 1, ack), false, nil},
		{"ack without a number", encryptedStream(testKey(1), 1, ack[:1]), false, errMalformed},
		{"ack as a call", encryptedStream(testKey(1), 1, ack), true, errMalformed},
		{"error", encryptedStream(testKey(1), 1, header(typeError, "\x81\xa5Error\xa3why")), false, nil},
		{"user", encryptedStream(testKey(1), 1, header(typeUser, "\x81\xaaUserMsgLen\x03abc")), true, nil},
		{"user that promises more", encryptedStream(testKey(1), 1, header(typeUser, "\x81\xaaUserMsgLen\x7fabc")), true, errMalformed},
		{"user that is negative", encryptedStream(testKey(1), 1, header(typeUser, "\x81\xaaUserMsgLen\xffabc")), true, errMalformed},
		{"a million nodes", encryptedStream(testKey(1), 1, header(typePushPull, "\x83\xa5Nodes\xce\x00\x0f\x42\x40\xacUserStateLen\x00\xa4Join\xc3")), true, errMalformed},
		{"much state", encryptedStream(testKey(1), 1, header(typePushPull, "\x83\xa5Nodes\x00\xacUserStateLen\xce\x00\x0f\x42\x40\xa4Join\xc3")), true, errMalformed},
		{"fewer nodes than it says", encryptedStream(testKey(1), 1, header(typePushPull, "\x83\xa5Nodes\x02\xacUserStateLen\x00\xa4Join\xc3\x81\xa4Name\xa1x")), true, errMalformed},
		{"more than it says", encryptedStream(testKey(1), 1, append(bytes.Clone(pushPull), 0)), true, errMalformed},
		{"no header", encryptedStream(testKey(1), 1, header(typePushPull, "\xc1")), true, errMalformed},
		{"compressed", encryptedStream(testKey(1), 1, []byte{9, 0}), true, errMalformed},
		{"alive", encryptedStream(testKey(1), 1, []byte{typeAlive, 0}), true, errMalformed},
		{"empty", encryptedStream(testKey(1), 1, nil), true, errMalformed},
		{"another key", encryptedStream(testKey(2), 1, ping), true, errDecrypt},
		{"old version", encryptedStream(testKey(1), 0, bytes.Repeat([]byte{16}, 32)), true, errDecrypt},
		{"plain", ping, true, errDecrypt},
		{"too long", binary.BigEndian.AppendUint32([]byte{typeEncrypt}, maxFrame+1), true, errTooLong},
		{"cut", encryptedStream(testKey(1), 1, ping)[:20], true, io.EOF},
		{"length changed", func() []byte {
			b := append(encryptedStream(testKey(1), 1, ping), 0)
			b[4]++
			return b
		}(), true, errDecrypt},
	} {
		b := c.b
		if c.fromInitiator {
			b = withLabel(defaultLabel, b)
		}
		got, err := s.readFrame(bytes.NewReader(b), c.fromInitiator, nil)
		if err != c.want || err == nil && !bytes.Equal(got, b) {
			t.Errorf("stream: %s: %v, want %v", c.what, err, c.want)
		}
	}
}

// packetRecorder captures incoming packets.
type packetRecorder struct {
	mu   sync.Mutex
	list [][]byte
}

func (r *packetRecorder) record(b []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.list) < 5000 {
		r.list = append(r.list, bytes.Clone(b))
	}
}

func (r *packetRecorder) packets() [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.list
}

// stableMembers returns the member list without the fields that change during normal operation.
func stableMembers(n *testNode) (list []Member) {
	for _, m := range n.Members() {
		m.ClockOffset = nil
		m.RTT = nil
		m.Queued = 0
		list = append(list, m)
	}
	return list
}

// Random packets, and captured packets that are truncated, modified or replayed, neither change a node's state nor
// crash it.
func TestCorruptedAndReplayedPacketsAreHarmless(t *testing.T) {
	total := 200_000
	if testing.Short() {
		total = 20_000
	}
	if testenv.Long.IsMet() {
		total = 1_000_000
	}
	var rec packetRecorder
	slow := func(o *Options) { o.tuning.probeInterval = 0 } // use the default, so that a busy machine does not trigger failure detection
	a := startNode(t, "a", testKey(1), func(o *Options) {
		slow(o)
		o.tuning.onPacket = rec.record
	})
	b := startNode(t, "b", testKey(1), func(o *Options) {
		slow(o)
		o.Peers = []string{a.Addr().String()}
	})
	c := startNode(t, "c", testKey(1), func(o *Options) {
		slow(o)
		o.Peers = []string{a.Addr().String()}
	})
	waitForMembership(t, a, b, c)
	for i := range 50 {
		b.Send("a", fmt.Appendf(nil, "message %d", i))
		c.Send("a", fmt.Appendf(nil, "message %d", i))
	}
	waitFor(t, "the messages have arrived", func() bool {
		return a.receivedCount("b: message 49") > 0 && a.receivedCount("c: message 49") > 0
	})
	waitFor(t, "pings have been recorded", func() bool { return len(rec.packets()) > 105 })
	recorded := rec.packets()
	before := stableMembers(a)
	var handled map[string]int
	a.withLock(func() {
		handled = map[string]int{}
		for k := range a.received {
			handled[k] = 1
		}
	})

	seed := seeds.ForTest(t)
	t.Logf("%d packets, %d recorded", total, len(recorded))
	r := mrand.New(mrand.NewPCG(seed, 1))
	from := netip.MustParseAddrPort("127.66.6.6:6666")
	sock, err := net.Dial("udp", a.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer sock.Close()
	// The UDP read loop has its own buffer, so the test can call handlePacket concurrently with it.
	scratch := make([]byte, 0, maxUDPPayload)
	refused := uint64(0)
	for i := range total {
		p := bytes.Clone(recorded[r.IntN(len(recorded))])
		broken := true
		switch r.IntN(5) {
		case 0:
			p = make([]byte, r.IntN(1500))
			for j := range p {
				p[j] = byte(r.Uint32())
			}
		case 1:
			p = p[:r.IntN(len(p))]
		case 2:
			p[r.IntN(len(p))] ^= 1 << r.IntN(8)
		case 3:
			p = append(p, byte(r.Uint32()))
		case 4:
			broken = false // replay the packet unchanged
		}
		if broken {
			refused++
		}
		if i%100 == 0 {
			if _, err := sock.Write(p); err != nil && len(p) > 0 {
				t.Fatal(err)
			}
			if broken {
				refused-- // a real datagram may be lost
			}
			continue
		}
		a.transport.handlePacket(p, scratch, from)
	}
	if got := a.Counters().Refused; got < refused {
		t.Errorf("%d of %d corrupted packets were rejected", got, refused)
	}
	if got := stableMembers(a); !reflect.DeepEqual(got, before) {
		t.Errorf("members were\n%+v\nand are\n%+v", before, got)
	}
	a.withLock(func() {
		for k := range a.received {
			if handled[k] == 0 {
				t.Errorf("the handler received %q, which no member sent", k)
			}
		}
	})
	if !b.Send("a", []byte("after")) {
		t.Fatal("Send returned false")
	}
	waitFor(t, "a still receives messages", func() bool { return a.receivedCount("b: after") > 0 })
}

// A replayed goodbye must not mark a member that has rejoined as having left.
func TestReplayedGoodbyeIsIgnored(t *testing.T) {
	t.Parallel()
	var rec packetRecorder
	a := startNode(t, "a", testKey(1), func(o *Options) { o.tuning.onPacket = rec.record })
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)
	if err := b.Leave(10 * time.Second); err != nil {
		t.Fatal(err)
	}
	b.Close()
	waitFor(t, "b is marked as having left", func() bool { return a.member("b").State == Left })
	recorded := rec.packets()
	b = startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)
	replay := func() {
		for _, p := range recorded {
			a.transport.handlePacket(p, make([]byte, 0, maxUDPPayload), netip.MustParseAddrPort("127.66.6.6:6666"))
		}
	}
	replay()
	if a.members.hasSentGoodbye("b") {
		t.Error("a replayed goodbye was accepted")
	}
	waitForMembership(t, a, b)
	b.Close()
	waitFor(t, "b is marked as failed", func() bool { return a.member("b").State == Failed })
	replay()
	if s := a.member("b").State; s == Left {
		t.Errorf("b is %s", s)
	}
}

func TestGoodbyeOfEndedSessionIsIgnoredAfterReplayedAliveMessage(t *testing.T) {
	members := newMemberTable("a", Wire{1, 1}, time.Now)
	node := func(s sessionID) *memberlist.Node {
		return &memberlist.Node{
			Name: "b",
			Addr: []byte{127, 0, 0, 2},
			Port: 7946,
			Meta: nodeMeta{session: s, wireVersions: Wire{1, 1}}.appendTo(nil),
		}
	}
	first := sessionID{1}
	second := sessionID{2}
	members.update(node(first), Alive)
	members.recordGoodbye("b", first)
	members.update(node(first), Left)
	members.update(node(second), Alive)
	members.update(node(second), Failed)

	members.update(node(first), Alive)
	members.recordGoodbye("b", first)
	if members.hasSentGoodbye("b") {
		t.Error("the goodbye of an ended session was accepted")
	}
	members.update(node(second), Alive)
	members.recordGoodbye("b", second)
	if !members.hasSentGoodbye("b") {
		t.Error("the goodbye of the current session was ignored")
	}
}

// An attacker with the key announces thousands of fake members. The table stays bounded and no real member is evicted.
// Real members can rejoin and new hosts can join, even while the flood continues.
func TestFakeMemberFloodDoesNotLockOutRealHosts(t *testing.T) {
	t.Parallel()
	a := startNode(t, "a", testKey(1), nil)
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)
	since := a.member("b").Since
	flood := func(from, n int) {
		for i := range n {
			var msg bytes.Buffer
			err := codec.NewEncoder(&msg, &codec.MsgpackHandle{}).Encode(struct {
				Incarnation uint32
				Node        string
				Addr        []byte
				Port        uint16
				Meta        []byte
				Vsn         []uint8
			}{1, fmt.Sprintf("ghost%d", from+i), []byte{127, 99, byte((from + i) >> 8), byte(from + i)}, 7946, nodeMeta{session: sessionID{1}, wireVersions: Wire{1, 1}}.appendTo(nil), []byte{1, 5, 2, 0, 0, 0}})
			if err != nil {
				t.Fatal(err)
			}
			a.transport.handlePacket(encryptedPacket(testKey(1), 1, append([]byte{typeAlive}, msg.Bytes()...)), make([]byte, 0, maxUDPPayload), netip.MustParseAddrPort("127.66.6.6:6666"))
		}
	}
	flood(0, 1000)
	waitFor(t, "a lists the fake members", func() bool { return len(a.Members()) > 200 })
	flood(1000, 1000)
	if n := len(a.Members()); n > maxMembers {
		t.Errorf("%d members", n)
	}
	if m := a.member("b"); m.State != Alive || !m.Since.Equal(since) {
		t.Errorf("the real member changed: %+v", m)
	}
	if !a.Send("b", []byte("after")) {
		t.Error("Send returned false")
	}
	waitFor(t, "b receives a's message", func() bool { return b.receivedCount("a: after") > 0 })
	at := b.Addr().String()
	b.Close()
	b = startNode(t, "b", testKey(1), func(o *Options) { o.Bind, o.Peers = at, []string{a.Addr().String()} })
	waitFor(t, "a receives a message from the restarted b", func() bool {
		return b.Send("a", []byte("again")) && a.receivedCount("b: again") > 0
	})
	if n := len(a.Members()); n > maxMembers {
		t.Errorf("%d members", n)
	}
	ghosts := 2000
	more := func() {
		flood(ghosts, 100)
		ghosts += 100
	}
	c := startNodeJoining(t, "c", a)
	waitFor(t, "a receives a message from the new host", func() bool {
		more()
		return c.Send("a", []byte("hello")) && a.receivedCount("c: hello") > 0
	})
	waitFor(t, "the new host receives a's message", func() bool {
		more()
		return a.Send("c", []byte("welcome")) && c.receivedCount("a: welcome") > 0
	})
	if n := len(a.Members()); n > maxMembers+maxOverflowPerHost {
		t.Errorf("%d members", n)
	}
}

// A full member table accepts additional members only from authenticated hosts, and only a few per host.
func TestFullMemberTableAdmitsAuthenticatedHosts(t *testing.T) {
	tab := newMemberTable("me", Wire{1, 1}, time.Now)
	node := func(name string, addr string) *memberlist.Node {
		return &memberlist.Node{Name: name, Addr: net.ParseIP(addr), Port: 7946, PMin: 1, PMax: 5, PCur: 2}
	}
	add := func(n *memberlist.Node) bool {
		if tab.checkAdmission(n) != nil {
			return false
		}
		tab.update(n, Alive)
		return true
	}
	for i := range maxMembers {
		if !add(node(fmt.Sprintf("ghost%d", i), fmt.Sprintf("192.0.2.%d", i%250+1))) {
			t.Fatal("the table is full too early")
		}
	}
	tab.recordAuthenticated(netip.MustParseAddr("198.51.100.1"))
	tab.recordAuthenticated(netip.MustParseAddr("2001:db8::1"))
	for _, c := range []struct {
		addr string
		want int
	}{{"203.0.113.9", 0}, {"198.51.100.1", maxOverflowPerHost}, {"198.51.100.2", 0}, {"2001:db8::2", maxOverflowPerHost}, {"2001:db8:0:1::1", 0}} {
		n := 0
		for i := range 20 {
			n += boolToInt(add(node(fmt.Sprintf("at%s-%d", strings.ReplaceAll(c.addr, ":", "-"), i), c.addr)))
		}
		if n != c.want {
			t.Errorf("%d members at %s were admitted, want %d", n, c.addr, c.want)
		}
	}
	for h := range 10_000 { // an attacker that controls a whole network
		a := netip.AddrFrom4([4]byte{10, 0, byte(h >> 8), byte(h)})
		tab.recordAuthenticated(a)
		add(node(fmt.Sprintf("net%d", h), a.String()))
	}
	if len(tab.members) != 2*maxMembers || len(tab.authenticatedAt) > maxAuthenticatedHosts {
		t.Errorf("%d members, %d hosts", len(tab.members), len(tab.authenticatedAt))
	}
}

// Maps of complete scalar values are accepted. Nested and truncated values are rejected.
func TestOnlyFlatMsgpackMapsAreAccepted(t *testing.T) {
	long := strings.Repeat("x", 300)
	for _, v := range []string{
		"\x00", "\x7f", "\xff", "\xc0", "\xc2", "\xc3", "\xcc\xff", "\xcd\xff\xff", "\xce\xff\xff\xff\xff", "\xd3\x00\x00\x00\x00\x00\x00\x00\x01",
		"\xca\x00\x00\x00\x00", "\xa0", "\xa3abc", "\xd9\x03abc", "\xc4\x00", "\xda\x01\x2c" + long, "\xc6\x00\x00\x01\x2c" + long,
	} {
		b := []byte("\x82\xa1a" + v + "\xa1b\x01")
		if !isSingleMap(b) {
			t.Errorf("%.20q is rejected", b)
		}
		for n := range b {
			if isSingleMap(b[:n]) {
				t.Errorf("%.20q is accepted when truncated to %d bytes", b, n)
			}
		}
	}
	for _, b := range []string{
		"", "\x00", "\xc0", "\x91\x01", "\xde\x00\x01\xa1a\x01", "\x81\xa0\x01", "\x81\x01\x01", "\x81\xa1a\x90", "\x81\xa1a\x80", "\x81\xa1a\xdd\x00\x00\x00\x00",
		"\x81\xa1a\xc1", "\x81\xa1a\xd4\x05\x00", "\x81\xa1a\xc7\x00\x05", "\x81\xa1a\xc6\xff\xff\xff\xff", "\x80\x00",
	} {
		if isSingleMap([]byte(b)) {
			t.Errorf("%q is accepted", b)
		}
	}
}

var fuzzNode struct {
	once sync.Once
	c    *Cluster
}

// fuzzTarget returns the node shared by all inputs of a fuzzing process. A panic in any of its goroutines kills the
// process.
func fuzzTarget(f *testing.F) *Cluster {
	fuzzNode.once.Do(func() {
		path := writeKeyFile(f, testKey(1))
		c, err := Open(Options{
			Name:    "fuzz",
			Bind:    nextLoopbackAddr() + ":0",
			KeyFile: path,
			tuning:  tuning{probeInterval: time.Hour, pushPullInterval: time.Hour, gossipToDeadTime: time.Hour, rejoinInterval: time.Hour},
		})
		if err != nil {
			f.Fatal(err)
		}
		fuzzNode.c = c
	})
	return fuzzNode.c
}

// FuzzPacket passes arbitrary packets, both raw and correctly encrypted, through the transport to a running memberlist.
func FuzzPacket(f *testing.F) {
	c := fuzzTarget(f)
	for _, b := range packetSeeds() {
		f.Add(b)
	}
	from := netip.MustParseAddrPort("127.0.0.1:9")
	f.Fuzz(func(t *testing.T, b []byte) {
		defer startWatchdog()()
		scratch := make([]byte, 0, maxUDPPayload)
		c.transport.handlePacket(b, scratch, from)
		c.transport.handlePacket(encryptedPacket(testKey(1), 1, b), scratch, from)
		c.transport.handlePacket(encryptedPacket(testKey(1), 0, b), scratch, from)
		if n := len(c.Members()); n > maxMembers {
			t.Fatalf("%d members", n)
		}
	})
}

// FuzzStream passes arbitrary stream frames to the transport, both as requests and as responses.
func FuzzStream(f *testing.F) {
	c := fuzzTarget(f)
	for _, b := range packetSeeds() {
		f.Add(b)
	}
	f.Add(append([]byte{typePushPull}, "\x83\xa5Nodes\x01\xacUserStateLen\x00\xa4Join\xc3\x80"...))
	f.Add(append([]byte{typeUser}, "\x81\xaaUserMsgLen\x03abc"...))
	f.Fuzz(func(t *testing.T, b []byte) {
		defer startWatchdog()()
		for _, frame := range [][]byte{b, withLabel(defaultLabel, b), withLabel(defaultLabel, encryptedStream(testKey(1), 1, b)), withLabel(defaultLabel, encryptedStream(testKey(1), 0, b))} {
			ours, theirs := net.Pipe()
			g := &streamConn{Conn: ours, transport: c.transport}
			done := make(chan struct{})
			go func() {
				defer close(done)
				_, _ = theirs.Write(frame)
				_ = theirs.SetReadDeadline(time.Now().Add(5 * time.Millisecond))
				_, _ = io.Copy(io.Discard, theirs)
				theirs.Close()
			}()
			c.transport.receive(g)
			<-done
		}
		if p, err := c.codec.readFrame(bytes.NewReader(encryptedStream(testKey(1), 1, b)), false, nil); err == nil && len(p) == 0 {
			t.Fatal("an empty frame was accepted")
		}
	})
}

// startWatchdog crashes the process with a stack dump unless the returned function is called within 30 seconds.
func startWatchdog() func() bool {
	return time.AfterFunc(30*time.Second, func() {
		buf := make([]byte, 1<<20)
		panic("stuck\n" + string(buf[:runtime.Stack(buf, true)]))
	}).Stop
}

func packetSeeds() (list [][]byte) {
	for _, s := range []string{
		"\x00\x82\xa5SeqNo\x01\xa4Node\xa4fuzz",
		"\x04\x86\xabIncarnation\x01\xa4Node\xa1x\xa4Addr\xc4\x04\x7f\x00\x00\x01\xa4Port\xcd\x1f\x0a\xa4Meta\xc0\xa3Vsn\xa6\x01\x05\x02\x00\x00\x00",
		"\x05\x83\xabIncarnation\x01\xa4Node\xa1x\xa4From\xa1x",
		"\x03\x83\xabIncarnation\x01\xa4Node\xa4fuzz\xa4From\xa1x",
		"\x07\x01\x00\x05\x00\x81\xa5Seq",
		"\x08\x01\x01\x01xhello", "\x09\x00", "\x0c\x00\x00\x00\x00\x00", "",
	} {
		list = append(list, []byte(s))
	}
	return list
}
