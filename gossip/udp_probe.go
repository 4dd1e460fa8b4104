package gossip

import "encoding/binary"

// This file sends udpMonitor's probes and recognizes their acknowledgements. A probe is a ping of memberlist's protocol
// that is padded to a chosen size, in order to test whether UDP packets of that size reach a peer.

// paddedPing is memberlist's ping message (net.go) with an additional Padding field. memberlist's decoder skips unknown
// fields, so a peer responds to it as to any other ping.
type paddedPing struct {
	SeqNo      uint32
	Node       string
	SourceAddr []byte
	SourcePort uint16
	SourceNode string
	Padding    []byte
}

// sendProbe sends a probe, padded to size bytes unless it is already larger. A send error is treated like a lost probe.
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

	_, _ = c.transport.WriteTo(packet, addrOf(&node).String())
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

// parseAckSeq returns the sequence number if msg acknowledges a ping. msg must have passed checkPacket.
func parseAckSeq(msg []byte) (seq uint32, ok bool) {
	// If memberlist attaches broadcasts to an acknowledgement, it sends a compound message with the acknowledgement as
	// its first part (sendMsg in net.go). The layout is: type, number of parts, 2 bytes of length for each, the parts.
	if msg[0] == typeCompound && msg[1] > 0 {
		count, lengths := int(msg[1]), msg[2:]
		parts := lengths[2*count:]
		msg = parts[:binary.BigEndian.Uint16(lengths)]
	}

	var ack struct{ SeqNo uint32 }
	if msg[0] != typeAck || !decodeMap(msg[1:], &ack) {
		return 0, false
	}
	return ack.SeqNo, true
}
