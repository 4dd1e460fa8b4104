package cluster_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// No mailbox, host or user name from the logs may be sent to peers. The test runs a scenario without encryption and
// searches all captured packets for each name.
func TestNoPersonalDataOnWire(t *testing.T) {
	t.Parallel()
	c := agenttest.NewCluster(t, daemon.Serve)
	stopCapture := captureLoopback(t, c.Network)
	c.Key = "" // no encryption
	mx1 := c.Add(defaultConfig)
	mx2 := c.Add("traps: [\"honeypot@trap.example.org\"]")
	mx3 := c.Add(defaultConfig)
	c.AwaitMembers()

	// Cause automatic blocks with log lines that are full of names.
	now := logTime()
	mx1.AppendLog(strings.Join([]string{
		now + " mx postfix/smtpd[7]: connect from evil.helo.example.net[198.18.3.3]",
		now + " mx postfix/submission/smtpd[7]: warning: unknown[198.18.3.3]: SASL LOGIN authentication failed: " +
			"UGFzc3dvcmQ6, sasl_username=sasluser@example.org",
		now + " mx postfix/smtpd[7]: 4000000001: client=evil.helo.example.net[198.18.3.3]",
		now + " mx postfix/qmgr[8]: 4000000001: from=<thesender@example.com>, size=300, nrcpt=1 (queue active)",
		now + " mx postfix/smtp[9]: 4000000001: to=<therecipient@example.org>, relay=inner.example.org[10.0.0.1]:25, " +
			"delay=1, dsn=2.0.0, status=sent (250 ok)",
		"",
	}, "\n"))
	mx1.LogDictionaryAttack("198.18.0.1", enoughToBlock) // the recipients are secret0@example.org and so on

	// Neither node sees enough to block on its own. Some of the recipients may be counted as repeats.
	mx2.LogDictionaryAttack("198.18.0.2", tooFewToBlock)
	mx3.LogDictionaryAttack("198.18.0.2", tooFewToBlock)

	mx2.AppendLog(now + " mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.4]: " +
		"550 5.1.1 <honeypot@trap.example.org>: Recipient address rejected: User unknown; " +
		"from=<trapped@example.net> to=<honeypot@trap.example.org> proto=ESMTP helo=<evil.helo.example.net>\n")
	for _, p := range []string{"198.18.0.1", "198.18.0.2", "198.18.0.4"} {
		c.AwaitRule(p, block.RuleBlock)
	}

	// Make manual changes. Peers receive their reasons.
	var done control.Done
	mx1.Post("/v1/block", control.BlockRequest{Prefix: "198.18.1.0/24", Reason: "theboss said so"}, &done)
	mx2.Post("/v1/allow", control.BlockRequest{Prefix: "198.18.1.7", Reason: "ticket of theclerk"}, &done)
	unblock := control.UnblockRequest{Prefixes: []string{"198.18.0.1"}, Reason: "thecustomer called"}
	mx3.Post("/v1/unblock", unblock, &done)
	c.AwaitRule("198.18.1.7", block.RuleManualAllow)
	c.AwaitRule("198.18.0.1", block.RuleCleared)
	awaitSameEntries(t, c)

	mx3.Stop()
	mx3.Start() // the restarted node fetches all entries again
	mx3.AwaitRule("198.18.1.77", block.RuleManualBlock)

	// The capture has what the nodes do exchange, and none of the names.
	seen := stopCapture()
	if !bytes.Contains(seen, []byte("mx1")) {
		t.Fatalf("the capture of %d bytes lacks the node name mx1", len(seen))
	}
	if !bytes.Contains(seen, []byte{198, 18, 0, 1}) {
		t.Fatalf("the capture of %d bytes lacks the blocked address 198.18.0.1", len(seen))
	}
	if !bytes.Contains(seen, []byte("theboss")) {
		t.Fatalf("the capture of %d bytes lacks the reason of the manual block", len(seen))
	}
	for _, word := range []string{
		"example", "secret", "honeypot", "trapped", "helo", "sasluser", "thesender", "therecipient", "inner",
		"postfix", "unknown",
	} {
		if i := bytes.Index(seen, []byte(word)); i >= 0 {
			context := seen[max(0, i-40):min(len(seen), i+40)]
			t.Errorf("%q was sent over the wire: %q", word, context)
		}
	}
}

// These are offsets in an Ethernet frame that holds an IPv4 packet.
const (
	ipHeaderStart     = 14
	sourceOffset      = ipHeaderStart + 12
	destinationOffset = ipHeaderStart + 16
	ipHeaderEnd       = ipHeaderStart + 20
)

const (
	maxFrameSize     = 128 << 10
	socketBufferSize = 64 << 20
	maxCaptureSize   = 256 << 20
)

// openCaptureSocket returns a packet socket that receives the packets on loopback to network, which must be a /24.
func openCaptureSocket(t *testing.T, network netip.Prefix) (fd int) {
	t.Helper()
	lo, err := net.InterfaceByName("lo")
	if err != nil {
		t.Fatalf("no loopback: %v", err)
	}
	fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0) // receives nothing until it is bound
	if err != nil {
		t.Fatalf("cannot capture packets: %v", err)
	}

	// The filter keeps the traffic of other tests from filling the buffer.
	networkAddr := binary.BigEndian.Uint32(network.Addr().AsSlice())
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: destinationOffset},   // load the destination
		{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: 0xffffff00},         // reduce it to its /24
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: networkAddr, Jf: 1}, // if that is the network,
		{Code: unix.BPF_RET | unix.BPF_K, K: maxFrameSize},                      // capture the frame;
		{Code: unix.BPF_RET | unix.BPF_K},                                       // otherwise ignore it
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	const ip4 = 0x0008 // ETH_P_IP, big-endian
	err = errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: ip4, Ifindex: lo.Index}),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBufferSize),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}),
	)
	if err != nil {
		t.Fatal(err)
	}
	return fd
}

// captureLoopback captures all packets between addresses in network, which must be a /24. The returned function stops
// the capture and returns the packets. Capturing requires root.
func captureLoopback(t *testing.T, network netip.Prefix) func() []byte {
	t.Helper()
	testenv.Require(t, testenv.Kernel)
	fd := openCaptureSocket(t, network)

	var captured []byte
	var stop atomic.Bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer unix.Close(fd)

		packet := make([]byte, maxFrameSize)
		for {
			isStopping := stop.Load() // before the read, so that no earlier packet is missed
			n, _, err := unix.Recvfrom(fd, packet, 0)
			if err != nil {
				if isStopping { // the socket buffer has been drained
					return
				}
				continue
			}
			if n < ipHeaderEnd || len(captured) > maxCaptureSize {
				continue
			}

			src := [4]byte(packet[sourceOffset:])
			dst := [4]byte(packet[destinationOffset:])
			if network.Contains(netip.AddrFrom4(src)) && network.Contains(netip.AddrFrom4(dst)) {
				captured = append(captured, packet[:n]...)
			}
		}
	}()

	end := sync.OnceFunc(func() {
		stop.Store(true)
		<-done
	})
	t.Cleanup(end)
	return func() []byte {
		end()
		return captured
	}
}
