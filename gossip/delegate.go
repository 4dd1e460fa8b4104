package gossip

import (
	"encoding/binary"
	"time"

	"github.com/hashicorp/memberlist"
)

// delegate implements memberlist's callbacks. Most of them run with memberlist's lock held, so they must not call into
// memberlist. Each one recovers from panics because memberlist's goroutines do not.
type delegate struct{ cluster *Cluster }

func (c *Cluster) encodeLocalMeta() []byte {
	m := nodeMeta{
		session:      c.session,
		wireVersions: c.opts.Wire,
		keys:         c.keyIDs(),
		version:      c.opts.Version,
		sentAlerts:   c.sentAlerts,
	}
	if c.opts.Query != nil {
		m.features |= featureQuery
	}
	if c.opts.DryRun {
		m.features |= featureDryRun
	}
	return m.appendTo(nil)
}

func (d delegate) NodeMeta(int) []byte {
	defer d.cluster.panics.recoverPanic()
	d.cluster.keyMu.Lock()
	defer d.cluster.keyMu.Unlock()
	return d.cluster.encodeLocalMeta()
}

// NotifyMsg receives the application messages that arrive over TCP. The transport handles those that arrive over UDP.
// If the inbox is full, only the calling TCP stream blocks.
func (d delegate) NotifyMsg(b []byte) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.enqueueEnvelope(b, true)
}

func (d delegate) GetBroadcasts(int, int) [][]byte { return nil }

func (d delegate) LocalState(bool) []byte {
	defer d.cluster.panics.recoverPanic()

	if d.cluster.opts.Digest == nil {
		return nil
	}
	digest := d.cluster.opts.Digest()
	if len(digest) == 0 {
		return nil
	}
	if len(digest) > maxDigest {
		d.cluster.log.Error("digest is too large to send", "bytes", len(digest), "max", maxDigest)
		return nil
	}
	return append(appendEnvelope(nil, kindDigest, d.cluster.opts.Name), digest...)
}

func (d delegate) MergeRemoteState(b []byte, _ bool) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.enqueueEnvelope(b, true)
}

func (d delegate) NotifyAlive(n *memberlist.Node) (err error) {
	err = errPanicked // returned if checkAdmission panics, so that the node is rejected
	defer d.cluster.panics.recoverPanic()
	return d.cluster.members.checkAdmission(n)
}

func (d delegate) NotifyJoin(n *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()

	joined := d.cluster.members.update(n, Alive)
	if !joined || n.Name == d.cluster.opts.Name {
		return
	}

	d.cluster.log.Info("peer joined", "peer", n.Name, "address", n.Address())
	d.cluster.inbox.push(delivery{kind: kindJoin, peer: n.Name}, true)
}

func (d delegate) NotifyUpdate(n *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.members.update(n, Alive)
}

func (d delegate) NotifyLeave(n *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()

	// memberlist does not report whether the member left or failed.
	state := Failed
	if d.cluster.members.hasSentGoodbye(n.Name) {
		state = Left
	}
	d.cluster.members.update(n, state)

	if n.Name == d.cluster.opts.Name {
		return
	}
	d.cluster.log.Info("peer disconnected", "peer", n.Name, "address", n.Address(), "state", state)
	d.cluster.inbox.push(delivery{kind: kindLeave, peer: n.Name, left: state == Left}, true)
}

func (d delegate) NotifyConflict(have, other *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.members.recordConflict(have.Name, addrOf(other))
}

// NotifyMerge receives a peer's member list during a join. It detects that the peer lists this node at another address.
// memberlist calls NotifyConflict for such a record only if it is alive, but a suspected member also holds the name.
func (d delegate) NotifyMerge(list []*memberlist.Node) error {
	defer d.cluster.panics.recoverPanic()

	for _, n := range list {
		if n.Name == d.cluster.opts.Name && holdsName(n.State) {
			d.cluster.members.recordConflict(n.Name, addrOf(n))
		}
	}
	return nil
}

// ackVersion is the format version of a ping acknowledgement's payload. The payload is the version (1 byte), the
// sender's clock in Unix nanoseconds (int64), its session ID (8 bytes) and the checksum of its live members (uint64).
// Receivers also accept a payload that ends after the clock or after the session ID.
const ackVersion = 1

func (d delegate) AckPayload() []byte {
	defer d.cluster.panics.recoverPanic()

	now := d.cluster.opts.Now().UnixNano()
	b := binary.BigEndian.AppendUint64([]byte{ackVersion}, uint64(now))
	b = append(b, d.cluster.session[:]...)
	return binary.BigEndian.AppendUint64(b, d.cluster.members.checksum())
}

func (d delegate) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, b []byte) {
	defer d.cluster.panics.recoverPanic()

	const clockEnd = 1 + 8 // the version and the clock
	if len(b) < clockEnd || b[0] != ackVersion || rtt < 0 {
		return
	}

	// Assume that the peer read its clock halfway through the round trip.
	peerTime := time.Unix(0, int64(binary.BigEndian.Uint64(b[1:clockEnd])))
	localTime := d.cluster.opts.Now().Add(-rtt / 2)
	d.cluster.members.addClockSample(n.Name, clockSample{peerTime.Sub(localTime), rtt})

	b = b[clockEnd:]
	if len(b) < len(sessionID{}) {
		return
	}
	restarted := d.cluster.members.recordAckSession(n.Name, sessionID(b))

	b = b[len(sessionID{}):]
	differs := len(b) >= 8 && d.cluster.members.recordAckChecksum(n.Name, binary.BigEndian.Uint64(b))
	if restarted || differs {
		d.cluster.rejoiner.scheduleResync()
	}
}
