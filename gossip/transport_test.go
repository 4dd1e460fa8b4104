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
	"maps"
	mrand "math/rand/v2"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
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
	block, _ := aes.NewCipher(k)
	gcm, _ := cipher.NewGCM(block)

	nonce := make([]byte, nonceSize)
	_, _ = rand.Read(nonce)
	return gcm.Seal(append([]byte{version}, nonce...), nonce, plain, additionalData)
}

// withLabel prefixes b with the header that names the cluster.
func withLabel(label string, b []byte) []byte {
	return slices.Concat([]byte{typeLabel, byte(len(label))}, []byte(label), b)
}

func encryptedPacket(key string, version byte, plain []byte) []byte {
	return withLabel(defaultLabel, encryptWith(key, version, plain, []byte(defaultLabel)))
}

// encryptedStream returns an encrypted stream frame without the label header.
func encryptedStream(key string, version byte, plain []byte) []byte {
	length := encryptionOverhead + len(plain)
	head := binary.BigEndian.AppendUint32([]byte{typeEncrypt}, uint32(length))
	additionalData := slices.Concat(head, []byte(defaultLabel))
	return append(head, encryptWith(key, version, plain, additionalData)...)
}

// badPadding is an AES block whose last byte claims 255 bytes of padding, which oldEncryptionVersion does not check.
var badPadding = bytes.Repeat([]byte{255}, 16)

// poisonFrames are inputs with which a holder of the key can crash an unprotected memberlist node.
var poisonFrames = map[string]struct {
	network   string
	frame     []byte
	wantPanic string // expected panic message
}{
	"empty stream": {
		network:   "tcp",
		frame:     withLabel(defaultLabel, encryptedStream(clusterKey, encryptionVersion, nil)),
		wantPanic: "index out of range",
	},
	"padding": {
		network:   "udp",
		frame:     encryptedPacket(clusterKey, oldEncryptionVersion, badPadding),
		wantPanic: "slice bounds out of range",
	},
	"stream padding": {
		network:   "tcp",
		frame:     withLabel(defaultLabel, encryptedStream(clusterKey, oldEncryptionVersion, badPadding)),
		wantPanic: "slice bounds out of range",
	},
}

// sendTo sends a datagram or a stream. For a stream, it waits for the end and checks that there is no response.
func sendTo(t testing.TB, network, addr string, b []byte) {
	t.Helper()
	conn, err := net.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	if _, err := conn.Write(b); err != nil {
		t.Fatal(err)
	}
	if network == "tcp" {
		_ = conn.SetReadDeadline(time.Now().Add(20 * time.Second))
		response, err := io.ReadAll(conn)
		if len(response) > 0 {
			t.Errorf("got the response %q, %v, want none", response, err)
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

	key, _ := ParseKey(clusterKey)
	config := memberlist.DefaultLANConfig()
	config.Name = "victim"
	config.BindAddr = "127.0.0.1"
	config.BindPort = 0
	config.AdvertiseAddr = "127.0.0.1"
	config.SecretKey = key
	config.Label = defaultLabel
	config.Logger = log.New(io.Discard, "", 0)
	list, err := memberlist.Create(config)
	if err != nil {
		t.Fatal(err)
	}

	poison := poisonFrames[what]
	conn, err := net.Dial(poison.network, list.LocalNode().Address())
	if err != nil {
		t.Fatal(err)
	}

	for range 50 { // a datagram may be lost, so repeat until the process crashes
		_, _ = conn.Write(poison.frame)
		time.Sleep(100 * time.Millisecond)
	}
	t.Fatal("memberlist did not crash")
}

// If the first half of this test fails because memberlist no longer crashes, the library has been fixed and the
// validation in the transport can be simplified.
func TestNodeSurvivesFramesThatCrashMemberlist(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, clusterKey, "a", "b")
	a, b := nodes[0], nodes[1]

	for what, poison := range poisonFrames {
		wantMemberlistToCrash(t, what)

		before := a.Counters()
		sendTo(t, poison.network, a.Addr().String(), poison.frame)
		waitFor(t, "the rejection is counted", func() bool {
			c := a.Counters()
			return c.Malformed+c.Refused > before.Malformed+before.Refused
		})
	}

	// A response can be malicious too. Node a connects to a listener that responds with an empty frame.
	maliciousAddr := startResponder(t, encryptedStream(clusterKey, encryptionVersion, nil))
	before := a.Counters().Malformed
	if _, err := a.memberlist.Join([]string{"x/" + maliciousAddr}); err == nil {
		t.Error("Join with a malicious response succeeded, want an error")
	}
	if a.Counters().Malformed == before {
		t.Error("the malicious response was not counted")
	}

	b.mustSend("a", "alive?")
	waitFor(t, "a still receives messages", func() bool { return a.receivedCount("b: alive?") > 0 })
}

// wantMemberlistToCrash checks that the named poison frame crashes a plain memberlist node in a child process.
func wantMemberlistToCrash(t *testing.T, what string) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "-test.run", "^TestBareMemberlistHelperProcess$")
	cmd.Env = append(os.Environ(), "MXSHIELD_TEST_POISON="+what)
	out, err := cmd.CombinedOutput()

	want := poisonFrames[what].wantPanic
	panicked := err != nil && strings.Contains(string(out), "panic: ")
	if !panicked || !strings.Contains(string(out), want) {
		t.Errorf("%s: memberlist alone ended with %v, want the panic %q:\n%.2000s", what, err, want, out)
	}
}

// startResponder starts a TCP server that sends response to each client, and returns its address.
func startResponder(t *testing.T, response []byte) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = conn.Write(response)
			_, _ = io.Copy(io.Discard, conn)
			conn.Close()
		}
	}()
	return listener.Addr().String()
}

func startNodeJoining(t testing.TB, name string, to *testNode) *testNode {
	return startNode(t, name, clusterKey, withPeer(to))
}

// injectPacket passes a packet to the node as if it came from an unknown host. The UDP read loop has its own buffer, so
// it may run concurrently.
func (n *testNode) injectPacket(packet []byte) {
	from := netip.MustParseAddrPort("127.66.6.6:6666")
	n.transport.handlePacket(packet, make([]byte, 0, maxUDPPayload), from)
}

// injectMessage passes one of memberlist's messages to the node.
func (n *testNode) injectMessage(messageType byte, body any) {
	n.t.Helper()
	msg := bytes.NewBuffer([]byte{messageType})
	if err := codec.NewEncoder(msg, &codec.MsgpackHandle{}).Encode(body); err != nil {
		n.t.Fatal(err)
	}
	n.injectPacket(encryptedPacket(clusterKey, encryptionVersion, msg.Bytes()))
}

// packetRecorder captures the first 5000 incoming packets.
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

// corruptRandomly returns a damaged copy of a packet, or in one of five cases an unchanged copy.
func corruptRandomly(rng *mrand.Rand, original []byte) (packet []byte, corrupted bool) {
	packet = bytes.Clone(original)
	switch rng.IntN(5) {
	case 0: // random bytes
		packet = make([]byte, rng.IntN(1500))
		for i := range packet {
			packet[i] = byte(rng.Uint32())
		}
	case 1: // truncated
		packet = packet[:rng.IntN(len(packet))]
	case 2: // one bit flipped
		at := rng.IntN(len(packet))
		packet[at] ^= 1 << rng.IntN(8)
	case 3: // one byte added
		packet = append(packet, byte(rng.Uint32()))
	default:
		return packet, false
	}
	return packet, true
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

	// The default probe interval keeps a busy machine from triggering the TCP fallback.
	var rec packetRecorder
	a := startNode(t, "a", clusterKey, func(o *Options) {
		o.tuning.probeInterval = 0
		o.tuning.onPacket = rec.record
	})
	joinA := func(o *Options) {
		o.tuning.probeInterval = 0
		o.Peers = []string{a.Addr().String()}
	}
	b := startNode(t, "b", clusterKey, joinA)
	c := startNode(t, "c", clusterKey, joinA)
	waitForMembership(t, a, b, c)

	// Record normal traffic, and the state after it.
	for i := range 50 {
		b.Send("a", fmt.Appendf(nil, "message %d", i))
		c.Send("a", fmt.Appendf(nil, "message %d", i))
	}
	const messages = 2 * 50
	waitFor(t, "the messages have arrived", func() (ok bool) {
		a.withLock(func() { ok = len(a.received) == messages })
		return ok
	})
	waitFor(t, "some pings have been recorded too", func() bool { return len(rec.packets()) > messages+5 })
	recorded := rec.packets()
	before := stableMembers(a)
	var handled map[string]int
	a.withLock(func() { handled = maps.Clone(a.received) })

	// Send it again, mostly corrupted. One packet in a hundred goes through the socket, where it may be lost.
	rng := mrand.New(mrand.NewPCG(seeds.ForTest(t), 1))
	t.Logf("%d packets, %d recorded", total, len(recorded))
	sock, err := net.Dial("udp", a.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer sock.Close()

	var wantRejected uint64
	for i := range total {
		original := recorded[rng.IntN(len(recorded))]
		packet, corrupted := corruptRandomly(rng, original)
		if i%100 == 0 {
			if _, err := sock.Write(packet); err != nil && len(packet) > 0 {
				t.Fatal(err)
			}
			continue
		}
		a.injectPacket(packet)
		if corrupted {
			wantRejected++
		}
	}

	if got := a.Counters().Refused; got < wantRejected {
		t.Errorf("%d packets were rejected, want at least %d", got, wantRejected)
	}
	if diff := cmp.Diff(before, stableMembers(a), cmp.AllowUnexported(Member{})); diff != "" {
		t.Errorf("the members changed (-before +after):\n%s", diff)
	}

	a.withLock(func() {
		for k := range a.received {
			if handled[k] == 0 {
				t.Errorf("the handler received %q, which no member sent", k)
			}
		}
	})

	b.mustSend("a", "after")
	waitFor(t, "a still receives messages", func() bool { return a.receivedCount("b: after") > 0 })
}

// A replayed goodbye must not mark a member that has rejoined as having left.
func TestReplayedGoodbyeIsIgnored(t *testing.T) {
	t.Parallel()
	var rec packetRecorder
	a := startNode(t, "a", clusterKey, func(o *Options) { o.tuning.onPacket = rec.record })
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)

	// Record the goodbye of b, and let b return.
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
			a.injectPacket(p)
		}
	}

	replay()
	if a.members.hasSentGoodbye("b") {
		t.Error("a replayed goodbye was accepted")
	}

	// Nor does the replay turn a later failure into a graceful leave.
	waitForMembership(t, a, b)
	b.Close()
	a.reportFailure("b")
	replay()
	if state := a.member("b").State; state == Left {
		t.Errorf("after a replayed goodbye, the failed member b is %q, want any other state", state)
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
		path := writeKeyFile(f, clusterKey)
		c, err := Open(Options{
			Name:    "fuzz",
			Bind:    nextLoopbackAddr() + ":0",
			KeyFile: path,
			tuning: tuning{
				probeInterval:    time.Hour,
				pushPullInterval: time.Hour,
				gossipToDeadTime: time.Hour,
				rejoinInterval:   time.Hour,
			},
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
		stop := startWatchdog()
		defer stop()

		scratch := make([]byte, 0, maxUDPPayload)
		c.transport.handlePacket(b, scratch, from)
		c.transport.handlePacket(encryptedPacket(clusterKey, encryptionVersion, b), scratch, from)
		c.transport.handlePacket(encryptedPacket(clusterKey, oldEncryptionVersion, b), scratch, from)

		if n := len(c.Members()); n > maxMembers {
			t.Fatalf("the node lists %d members, want at most %d", n, maxMembers)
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
		stop := startWatchdog()
		defer stop()

		encrypted := encryptedStream(clusterKey, encryptionVersion, b)
		for _, frame := range [][]byte{
			b,
			withLabel(defaultLabel, b),
			withLabel(defaultLabel, encrypted),
			withLabel(defaultLabel, encryptedStream(clusterKey, oldEncryptionVersion, b)),
		} {
			ours, theirs := net.Pipe()
			done := make(chan struct{})
			go func() {
				defer close(done)
				_, _ = theirs.Write(frame)
				_ = theirs.SetReadDeadline(time.Now().Add(5 * time.Millisecond))
				_, _ = io.Copy(io.Discard, theirs)
				theirs.Close()
			}()
			c.transport.receive(&streamConn{Conn: ours, transport: c.transport})
			<-done
		}

		const fromInitiator = false // a response
		frame, err := c.codec.readFrame(bytes.NewReader(encrypted), fromInitiator, nil)
		if err == nil && len(frame) == 0 {
			t.Fatal("readFrame returned an empty frame, want an error")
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

// packetSeeds returns memberlist messages: a type byte, and in most cases a msgpack map.
func packetSeeds() (list [][]byte) {
	for _, s := range []string{
		"\x00\x82\xa5SeqNo\x01\xa4Node\xa4fuzz", // ping
		"\x04\x86\xabIncarnation\x01\xa4Node\xa1x\xa4Addr\xc4\x04\x7f\x00\x00\x01\xa4Port\xcd\x1f\x0a" +
			"\xa4Meta\xc0\xa3Vsn\xa6\x01\x05\x02\x00\x00\x00", // alive
		"\x05\x83\xabIncarnation\x01\xa4Node\xa1x\xa4From\xa1x",    // dead
		"\x03\x83\xabIncarnation\x01\xa4Node\xa4fuzz\xa4From\xa1x", // suspect
		"\x07\x01\x00\x05\x00\x81\xa5Seq",                          // compound
		"\x08\x01\x01\x01xhello",                                   // user message
		"\x09\x00",                                                 // compressed
		"\x0c\x00\x00\x00\x00\x00",                                 // checksum
		"",
	} {
		list = append(list, []byte(s))
	}
	return list
}
