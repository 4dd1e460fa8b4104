package replica

import "encoding/binary"

// Code that holds the node's lock neither sends messages nor calls the callbacks that deliver a peer's data. It queues
// them in the Node, and unlockAndDispatch handles them after it has released the lock.

type outgoingMessage struct {
	to     string
	msg    []byte
	stream bool // true for Net.Stream, false for Net.Send
}

// queueMessage queues a message. It is sent as a datagram if it fits into one.
func (n *Node) queueMessage(to string, msg []byte) {
	n.outbox = append(n.outbox, outgoingMessage{to: to, msg: msg, stream: len(msg) > n.opts.Datagram})
}

// queueBundles queues packets for TCP, in as few messages as possible, and returns their total size.
func (n *Node) queueBundles(to string, packets [][]byte) (size int) {
	for _, bundle := range bundlePackets(packets) {
		n.outbox = append(n.outbox, outgoingMessage{to: to, msg: bundle, stream: true})
		size += len(bundle)
	}
	return size
}

// bundlePackets combines packets into kindBundle messages of up to maxChunkSize bytes.
func bundlePackets(packets [][]byte) (bundles [][]byte) {
	for _, packet := range packets {
		if len(bundles) == 0 || len(bundles[len(bundles)-1])+len(packet)+4 > maxChunkSize {
			bundles = append(bundles, appendHeader(make([]byte, 0, maxChunkSize), kindBundle))
		}
		bundle := binary.AppendUvarint(bundles[len(bundles)-1], uint64(len(packet)))
		bundles[len(bundles)-1] = append(bundle, packet...)
	}
	return bundles
}

// unlockAndDispatch releases the lock, and then runs the pending callbacks and sends the queued messages.
func (n *Node) unlockAndDispatch() {
	// Take everything that is queued.
	messages := n.outbox
	changes := n.pendingChanges
	evidenceUpdates := n.pendingEvidence
	known := n.knownSenders.pending
	loginReports := n.loginFailures.pending
	n.outbox = nil
	n.pendingChanges = nil
	n.pendingEvidence = nil
	n.knownSenders.pending = nil
	n.loginFailures.pending = nil
	n.mu.Unlock()

	for _, run := range changes {
		n.opts.News(run.entries)
		run.release()
	}
	if len(evidenceUpdates) > 0 {
		n.opts.Heard(evidenceUpdates)
	}
	if len(known) > 0 {
		n.opts.HeardKnown(known)
	}
	for _, report := range loginReports {
		n.opts.HeardGuessed(report.from, report.list)
	}

	if len(messages) > 0 {
		n.send(messages)
	}
}

// send passes messages to the network and counts them. The caller must not hold the lock.
func (n *Node) send(messages []outgoingMessage) {
	var sent, bytes, failed uint64
	for _, m := range messages {
		msg := withVersion(m.msg, n.versionWith(m.to))
		var ok bool
		if m.stream {
			ok = n.opts.Net.Stream(m.to, msg)
		} else {
			ok = n.opts.Net.Send(m.to, msg)
		}

		if ok {
			sent++
			bytes += uint64(len(msg))
		} else {
			failed++
		}
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.stats.Sent += sent
	n.stats.SentBytes += bytes
	n.stats.Unsent += failed
}
