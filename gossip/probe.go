package gossip

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

// paddedPing is memberlist's ping (net.go) with an additional field, which its decoder skips. Every release therefore answers a probe.
type paddedPing struct {
	SeqNo      uint32
	Node       string
	SourceAddr []byte
	SourcePort uint16
	SourceNode string
	Padding    []byte
}

// sendProbe sends a ping in a packet of size bytes, or the smallest one possible. An error counts as a lost probe.
func (c *Cluster) sendProbe(peer string, seq uint32, size int) {
	n, ok := c.table.node(peer)
	if !ok {
		return
	}
	self := c.Addr()
	ping := paddedPing{SeqNo: seq, Node: peer, SourceAddr: self.Addr().AsSlice(), SourcePort: self.Port(), SourceNode: c.opt.Name}
	packet := c.seal.pingPacket(&ping)
	if missing := size - len(packet); missing > 0 {
		// The length prefix of the padding grows by up to two bytes, which the second pass subtracts.
		ping.Padding = make([]byte, missing)
		ping.Padding = ping.Padding[min(missing, len(c.seal.pingPacket(&ping))-size):]
		packet = c.seal.pingPacket(&ping)
	}
	_, _ = c.trans.WriteToAddress(packet, memberlist.Address{Addr: addrOf(&n).String()})
}

// pingPacket returns the labelled and encrypted packet of a ping.
func (s *seal) pingPacket(ping *paddedPing) []byte {
	plain := bytes.NewBuffer([]byte{typePing})
	_ = codec.NewEncoder(plain, &codec.MsgpackHandle{}).Encode(ping) // cannot fail for this type and writer
	packet := append([]byte{typeLabel, byte(len(s.label))}, s.label...)
	if s.plain {
		return append(packet, plain.Bytes()...)
	}
	nonce := make([]byte, nonceSize)
	_, _ = rand.Read(nonce) // never fails
	packet = append(append(packet, sealVersion), nonce...)
	return (*s.aeads.Load())[0].Seal(packet, nonce, plain.Bytes(), []byte(s.label))
}

// ackSeq returns the sequence number if msg, which checkPacket has accepted, acknowledges a ping. When memberlist adds broadcasts to a
// message, that message is the first part of the compound (sendMsg in net.go).
func ackSeq(msg []byte) (seq uint32, ok bool) {
	if msg[0] == typeCompound && msg[1] > 0 {
		first := 2 + 2*int(msg[1])
		msg = msg[first : first+int(binary.BigEndian.Uint16(msg[2:]))]
	}
	var ack struct{ SeqNo uint32 }
	if msg[0] != typeAck || decodeHeader(msg[1:], &ack) != nil {
		return 0, false
	}
	return ack.SeqNo, true
}
