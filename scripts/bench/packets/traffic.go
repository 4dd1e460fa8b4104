//go:build linux

package main

import (
	"encoding/binary"
	"math/rand/v2"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/scripts/lab"
)

const maxSources = 1_000_000

var (
	botNetwork       = netip.MustParsePrefix("198.18.0.0/18")
	unblockedNetwork = netip.MustParsePrefix("198.51.100.0/24")
)

// The blocked sources are scattered from 11.0.0.0 to 74.255.255.255. The ranges that are reserved for tests are too
// small for that, and no packet can leave the lab.
const (
	firstSource   = 11 << 24
	sourceMask    = 1<<30 - 1
	scatterFactor = 0x2c9277b5
	scatterShift  = 15
)

// floodSource returns another address for each i, of which the first are blocked. It must match chooseSource.
func floodSource(i int) netip.Addr {
	n := uint32(i+1) * scatterFactor & sourceMask
	n = (n ^ n>>scatterShift) * scatterFactor & sourceMask
	return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, firstSource+n)))
}

// A traffic is one kind of TCP segments to port 25, from random source ports.
type traffic struct {
	name           string
	flags          byte
	data           string
	unblockedEvery int // one in this many packets has an unblocked source; 0 for none
	isOneSource    bool
	isCold         bool // the tables are not in the core's cache
	usesTwoCores   bool // the generator also runs on a second core, all the time
}

const (
	flagSYN = 0x02
	flagACK = 0x10

	synColumn = 0 // index in traffics
)

var traffics = [...]traffic{
	{name: "1% unblocked", flags: flagSYN, unblockedEvery: 100},
	{name: "Each of two cores", flags: flagSYN, unblockedEvery: 100, usesTwoCores: true},
	{name: "All blocked", flags: flagSYN},
	{name: "Cold", flags: flagSYN, isCold: true},
	{name: "One source", flags: flagSYN, isOneSource: true},
	{name: "Unblocked", flags: flagACK, data: "NOOP\r\n", unblockedEvery: 1},
}

// generatedSources returns the number of sources that the generator uses, given the number of blocked addresses.
func (t traffic) generatedSources(blocked int) int {
	switch {
	case t.isOneSource || t.isCold:
		return 1
	case t.unblockedEvery > 1:
		return blocked + blocked/(t.unblockedEvery-1)
	}
	return blocked
}

// randomSource picks the source of the nth packet, given the number of blocked addresses.
func (t traffic) randomSource(n, blocked int) netip.Addr {
	switch {
	case t.unblockedEvery > 0 && n%t.unblockedEvery == 0:
		addr := unblockedNetwork.Addr().As4()
		addr[3] = byte(rand.N(256))
		return netip.AddrFrom4(addr)
	case t.isOneSource:
		return floodSource(0)
	}
	return floodSource(rand.N(blocked))
}

// frame returns an Ethernet frame of the minimum size for the mail host, whose interface has the address mac.
func (t traffic) frame(mac net.HardwareAddr, source netip.Addr) (frame [60]byte) {
	order := binary.BigEndian
	copy(frame[:], mac)
	frame[6] = 2 // a locally administered source address
	order.PutUint16(frame[12:], unix.ETH_P_IP)

	ip := frame[14:34]
	tcp := frame[34 : 54+len(t.data)]
	ip[0] = 0x45 // version and header length
	order.PutUint16(ip[2:], uint16(len(ip)+len(tcp)))
	ip[8] = 64 // TTL
	ip[9] = unix.IPPROTO_TCP
	copy(ip[12:], source.AsSlice())
	copy(ip[16:], lab.MX4.AsSlice())
	order.PutUint16(ip[10:], checksum(0, ip))

	order.PutUint16(tcp, uint16(1024+rand.N(64512)))
	order.PutUint16(tcp[2:], smtpAddr.Port())
	tcp[12] = 5 << 4 // header length
	tcp[13] = t.flags
	copy(tcp[20:], t.data)
	order.PutUint16(tcp[16:], checksum(unix.IPPROTO_TCP+len(tcp), frame[26:])) // the addresses precede the segment

	// TCP discards a SYN that passes, so that half-open connections change the state of neither Postfix nor an agent.
	if t.flags == flagSYN && unblockedNetwork.Contains(source) {
		tcp[16]++
	}
	return frame
}

// checksum returns the Internet checksum of an even number of bytes, given the sum of any further words.
func checksum(sum int, data []byte) uint16 {
	for i := 0; i < len(data); i += 2 {
		sum += int(binary.BigEndian.Uint16(data[i:]))
	}
	sum = sum>>16 + sum&0xffff
	return ^uint16(sum + sum>>16)
}
