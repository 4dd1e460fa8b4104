package gossip

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// logBuffer is a log destination that is safe for concurrent use.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// A panic in any callback loses only the current message. Membership is unaffected, every panic is counted, and one
// panic per minute is logged.
func TestCallbackPanicLosesOnlyOneMessage(t *testing.T) {
	t.Parallel()
	var log logBuffer
	a := startNode(t, "a", testKey(1), func(o *Options) {
		handled := o.Handler
		digest := atomic.Int32{}
		o.Handler = func(peer string, msg []byte) {
			if string(msg) == "bad" {
				_ = msg[len(msg)]
			}
			handled(peer, msg)
		}
		o.Digest = func() []byte {
			if digest.Add(1) == 1 {
				panic("digest")
			}
			return nil
		}
		o.Merge = func(string, []byte) { panic("merge") }
		o.Join = func(string) { panic("join") }
		o.Log = slog.New(slog.NewTextHandler(&log, nil))
	})
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)
	waitFor(t, "Digest, Merge and Join have panicked", func() bool { return a.Counters().Crashed >= 3 })
	before := a.Counters().Crashed
	for i := range 10 {
		if !b.Stream("a", []byte("bad")) || !b.Stream("a", fmt.Appendf(nil, "good %d", i)) {
			t.Fatal("Stream returned false")
		}
	}
	waitFor(t, "later messages are delivered", func() bool { return a.receivedCount("b: good 9") > 0 })
	for i := range 10 {
		if a.receivedCount(fmt.Sprintf("b: good %d", i)) == 0 {
			t.Errorf("message %d is missing", i)
		}
	}
	if n := a.Counters().Crashed - before; n < 10 {
		t.Errorf("%d panics counted, want at least 10", n)
	}
	c := startNodeJoining(t, "c", a)
	waitForMembership(t, a, b, c)
	if s := log.String(); strings.Count(s, "level=ERROR") != 1 || !strings.Contains(s, "panic_test.go") || !strings.Contains(s, "hint=") {
		t.Errorf("unexpected log:\n%.3000s", s)
	}
}

// A panic inside a memberlist callback must not leave a mutex locked. The test makes the clock panic, because many
// callbacks read it.
func TestPanicInDelegateReleasesLocks(t *testing.T) {
	t.Parallel()
	var broken atomic.Bool
	a := startNode(t, "a", testKey(1), func(o *Options) {
		o.Now = func() time.Time {
			if broken.Load() {
				panic("clock")
			}
			return time.Now()
		}
	})
	b := startNodeJoining(t, "b", a)
	waitForMembership(t, a, b)
	broken.Store(true)
	waitFor(t, "pings trigger the panic", func() bool { return a.Counters().Crashed > 5 })
	b.Close()
	waitFor(t, "memberlist removes b", func() bool { return a.memberlist.NumMembers() == 1 })
	broken.Store(false)
	c := startNodeJoining(t, "c", a)
	waitFor(t, "a receives a message from the new member", func() bool {
		return c.Send("a", []byte("hello")) && a.receivedCount("c: hello") > 0
	})
}

// A packet or stream that causes a panic in the transport is dropped, and its slot is released. The codec in this test
// panics because its key list is nil.
func TestTransportRecoversFromPanic(t *testing.T) {
	t.Parallel()
	var count counters
	panics := &panicHandler{
		log:   slog.New(slog.DiscardHandler),
		count: &count.panics,
		limit: newLogLimiter(panicLogInterval, 1),
	}
	tr := &transport{codec: &frameCodec{label: defaultLabel}, counters: &count, panics: panics}
	tcp, udp, err := (&Options{ListenTCP: net.ListenTCP, ListenUDP: net.ListenUDP}).listen(netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	tr.tcp = tcp
	tr.udp = udp
	tr.isKnownAddr = func(netip.Addr) bool { return false }
	tr.onAuthenticated = func(netip.Addr) {}
	tr.start()
	defer tr.Shutdown()
	sendTo(t, tcp.Addr().String(), false, encryptedPacket(testKey(1), 1, []byte{typePing}))
	for range 2 * maxNonMemberStreams { // sendTo waits until the stream is closed without a response
		sendTo(t, tcp.Addr().String(), true, withLabel(defaultLabel, encryptedStream(testKey(1), 1, []byte{typePing})))
	}
	waitFor(t, "all panics are counted", func() bool { return count.panics.Load() == 1+2*maxNonMemberStreams })
	waitFor(t, "all slots are free", func() bool { return tr.nonMemberSlots.InUse() == 0 })
	// The response on an outgoing stream is read in memberlist's goroutine, which must get an error rather than endless
	// empty reads.
	ours, theirs := net.Pipe()
	defer ours.Close()
	go func() {
		_, _ = theirs.Write(encryptedStream(testKey(1), 1, []byte{typeAck}))
		theirs.Close()
	}()
	if b, err := io.ReadAll(&streamConn{Conn: ours, transport: tr, awaitingResponse: true}); err != errPanicked || len(b) > 0 {
		t.Errorf("reading the response returned %q, %v", b, err)
	}
}

func TestPanicLogIsRateLimited(t *testing.T) {
	var out bytes.Buffer
	var n atomic.Uint64
	now := time.Unix(0, 0)
	c := &panicHandler{
		log:   slog.New(slog.NewTextHandler(&out, nil)),
		count: &n,
		limit: newLogLimiter(panicLogInterval, 1),
	}
	c.limit.now = func() time.Time { return now }
	for range 150 { // one panic per second
		func() {
			defer c.recoverPanic()
			panic(strings.Repeat("x", 10_000))
		}()
		now = now.Add(time.Second)
	}
	func() { defer c.recoverPanic() }()
	if s := out.String(); n.Load() != 150 || strings.Count(s, "\n") != 3 || strings.Count(s, "left_out=59") != 2 || len(s) > 3*(maxStackBytes*2+1000) {
		t.Errorf("%d panics counted, %d bytes in the log:\n%.2000s", n.Load(), len(s), s)
	}
}
