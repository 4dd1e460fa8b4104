package bpf

import (
	"encoding/binary"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/bpf/internal/nettest"
)

// linkPair connects a mail host and an attacker, in two anonymous network namespaces, with a veth pair. The test's
// goroutine is locked to a thread in the mail host's namespace. The thread and the namespaces end with the test.
type linkPair struct {
	host, attacker netns.NsHandle
	dev            netlink.Link // the mail host's end of the veth pair
	peer           netlink.Link // the attacker's end; set only for real NICs
	tx, rx         int          // AF_PACKET socket of the attacker; raw TCP socket of the mail host
	seq            uint32       // sequence number of the last packet that passes has tested
	tags           []uint16     // VLAN EtherTypes of outgoing frames
}

const hostDev, peerDev = "mx0.25", "attacker0" // the name contains a dot, like that of a VLAN interface

const attackerIP, legitimateIP = "198.18.0.66", "198.18.0.5"

// newVethPair creates the namespaces and the veth pair, and leaves the thread in the mail host's namespace.
func newVethPair(t testing.TB) *linkPair {
	t.Helper()
	requireBPF(t)
	runtime.LockOSThread()

	pair := &linkPair{attacker: nettest.NewNamespace(t)}
	pair.host = nettest.NewNamespace(t)
	pair.createVeth(t)

	var err error
	pair.rx, err = unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	must(t, err)
	t.Cleanup(func() { unix.Close(pair.rx) })
	return pair
}

// createVeth creates the veth pair. It can be called again after the pair was deleted.
func (p *linkPair) createVeth(t testing.TB) {
	t.Helper()
	must(t, netlink.LinkAdd(&netlink.Veth{
		LinkAttrs:     netlink.LinkAttrs{Name: hostDev},
		PeerName:      peerDev,
		PeerNamespace: netlink.NsFd(p.attacker),
	}))
	p.dev = nettest.Link(t, hostDev)

	addr, err := netlink.ParseAddr("198.18.255.1/16")
	must(t, err)
	must(t, netlink.AddrAdd(p.dev, addr))
	must(t, netlink.LinkSetUp(p.dev))

	must(t, netns.Set(p.attacker))
	defer func() { must(t, netns.Set(p.host)) }()
	peer := nettest.Link(t, peerDev)
	must(t, netlink.LinkSetUp(peer))

	p.tx, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	tx := p.tx
	t.Cleanup(func() { unix.Close(tx) })
	must(t, unix.Bind(p.tx, &unix.SockaddrLinklayer{Ifindex: peer.Attrs().Index}))

	// Packets are lost until the carrier is up.
	eventually(t, "the carrier is up", func() bool {
		return nettest.Link(t, peerDev).Attrs().OperState == netlink.OperUp
	})
}

// send sends a SYN from src, with a sequence number that identifies it.
func (p *linkPair) send(src string, seq uint32) error {
	pkt := frame{src: src, port: 25, tags: p.tags}.bytes()
	copy(pkt, p.dev.Attrs().HardwareAddr)
	tcpHeader := pkt[len(pkt)-tcpHeaderLen:]
	binary.BigEndian.PutUint32(tcpHeader[4:], seq)

	for {
		_, err := unix.Write(p.tx, pkt)
		if err == unix.ENOBUFS || err == unix.EAGAIN {
			continue
		}
		return err
	}
}

// receive returns the source and sequence number of the next packet that reached the mail host's stack, or false after
// the timeout.
func (p *linkPair) receive(timeout time.Duration) (src netip.Addr, seq uint32, ok bool) {
	tv := unix.NsecToTimeval(int64(max(timeout, time.Microsecond)))
	_ = unix.SetsockoptTimeval(p.rx, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &tv)

	packet := make([]byte, 256)
	n, _, err := unix.Recvfrom(p.rx, packet, 0)
	if err != nil || n < ipv4HeaderLen+tcpHeaderLen {
		return netip.Addr{}, 0, false
	}

	src = netip.AddrFrom4([4]byte(packet[12:16]))
	tcpHeader := packet[ipv4HeaderLen:]
	return src, binary.BigEndian.Uint32(tcpHeader[4:]), true
}

// passes reports whether a packet from src reaches the mail host. It then sends a marker packet from a legitimate
// source and waits for that, because a veth does not reorder packets.
func (p *linkPair) passes(t testing.TB, src string) bool {
	t.Helper()
	p.seq += 2
	testedSeq, markerSeq := p.seq, p.seq+1
	must(t, p.send(src, testedSeq))

	deadline := time.Now().Add(time.Minute)
	passed := false
	for time.Now().Before(deadline) {
		must(t, p.send(legitimateIP, markerSeq))
		for {
			from, seq, ok := p.receive(200 * time.Millisecond)
			if !ok {
				break // the marker was lost while the carrier came up, so resend it
			}
			if from.String() == src && seq == testedSeq {
				passed = true
			}
			if from.String() == legitimateIP && seq == markerSeq {
				return passed
			}
		}
	}
	t.Fatal("packets of the legitimate source do not arrive")
	return false
}

// checkNoLeaks sends a marker packet from a legitimate source and fails if a blocked packet arrived before it.
func (p *linkPair) checkNoLeaks(t *testing.T) {
	t.Helper()
	const mark = 1 << 30 // a sequence number that no other packet has
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		must(t, p.send(legitimateIP, mark))
		for {
			src, seq, ok := p.receive(200 * time.Millisecond)
			if !ok {
				break
			}
			if src.String() == attackerIP {
				t.Fatal("a packet of the blocked source passed during the change")
			}
			if src.String() == legitimateIP && seq == mark {
				return
			}
		}
	}
	t.Fatal("packets of the legitimate source do not arrive")
}

// blockAttacker blocks attackerIP permanently on the MX ports.
func blockAttacker(t testing.TB, s *Shield) {
	t.Helper()
	setPermanent(t, s, attackerIP+"/32", ScopeMX)
}
