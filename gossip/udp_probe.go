package gossip

import (
	"encoding/binary"

	"github.com/hashicorp/memberlist"
)

// paddedPing is memberlist's ping message (net.go) with an additional Padding field, which is used to test large
// packets. memberlist's decoder skips unknown fields, so nodes of every release respond to it.
type paddedPing struct {
	SeqNo      uint32
	Node       string
	SourceAddr []byte
	SourcePort uint16
	SourceNode string
	Padding    []byte
}

// sendProbe sends a UDP test ping, padded to size bytes unless it is already larger. A send error is treated like a
// lost ping.
func (c *Cluster) sendProbe(peer string, seq uint32, size int) {
	node, ok := c.members.liveNode(peer)
	if !ok {
		return
	}

	self := c.Addr()
	ping := paddedPing{
		SeqNo:      seq,
		Node:       peer,
		SourceAddr: self.Addr().AsSlice(),
		SourcePort: self.Port(),
		SourceNode: c.opts.Name,
	}
	packet := c.codec.encodePing(&ping)

	if missing := size - len(packet); missing > 0 {
		// Padding also enlarges its own length prefix by up to two bytes. Encode once to measure the excess, and then
		// remove that much padding.
		ping.Padding = make([]byte, missing)
		excess := len(c.codec.encodePing(&ping)) - size
		ping.Padding = ping.Padding[min(missing, excess):]
		packet = c.codec.encodePing(&ping)
	}

	_, _ = c.transport.WriteToAddress(packet, memberlist.Address{Addr: addrOf(&node).String()})
}

// encodePing returns the labelled and encrypted packet of a ping.
func (c *frameCodec) encodePing(ping *paddedPing) []byte {
	plain := encodeMessage(typePing, ping)

	packet := c.labelHeader()
	if c.unencrypted {
		return append(packet, plain...)
	}
	return c.appendEncrypted(packet, plain, []byte(c.label))
}

// parseAckSeq returns the sequence number if msg acknowledges a ping. msg must have passed checkPacket. When memberlist
// piggybacks broadcasts on a message, that message is the first part of the compound (sendMsg in net.go).
func parseAckSeq(msg []byte) (seq uint32, ok bool) {
	if msg[0] == typeCompound && msg[1] > 0 {
		first := 2 + 2*int(msg[1])
		size := int(binary.BigEndian.Uint16(msg[2:]))
		msg = msg[first : first+size]
	}

	var ack struct{ SeqNo uint32 }
	if msg[0] != typeAck || !decodeMap(msg[1:], &ack) {
		return 0, false
	}
	return ack.SeqNo, true
}
