package replica

import "encoding/binary"

// Messages and callbacks are queued while the node's lock is held, and dispatched after it has been released.

type outgoingMessage struct {
	to     string
	msg    []byte
	stream bool
}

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
func bundlePackets(packets [][]byte) (list [][]byte) {
	for _, packet := range packets {
		if len(list) == 0 || len(list[len(list)-1])+len(packet)+4 > maxChunkSize {
			list = append(list, appendHeader(make([]byte, 0, maxChunkSize), kindBundle))
		}
		bundle := binary.AppendUvarint(list[len(list)-1], uint64(len(packet)))
		list[len(list)-1] = append(bundle, packet...)
	}
	return list
}

// unlockAndDispatch releases the lock, and then runs the pending callbacks and sends the queued messages.
func (n *Node) unlockAndDispatch() {
	out := n.outbox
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

	if len(out) > 0 {
		n.send(out)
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
