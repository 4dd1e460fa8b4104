package gossip

import (
	"encoding/binary"
	"time"

	"github.com/hashicorp/memberlist"
)

// delegate implements the interfaces through which memberlist calls this package: Delegate, EventDelegate,
// AliveDelegate, ConflictDelegate, MergeDelegate and PingDelegate. It copies membership changes to the member table,
// and queues messages and events in the inbox.
//
// Most methods run with memberlist's lock held, so they must not call into memberlist. Each one recovers from panics
// because memberlist's goroutines do not.
type delegate struct{ cluster *Cluster }

// NodeMeta returns the metadata that memberlist gossips with this node's name and address.
func (d delegate) NodeMeta(int) []byte {
	defer d.cluster.panics.recoverPanic()
	d.cluster.keyMu.Lock()
	defer d.cluster.keyMu.Unlock()
	return d.cluster.encodeLocalMeta()
}

// encodeLocalMeta returns the metadata that this node advertises. The caller must hold keyMu.
func (c *Cluster) encodeLocalMeta() []byte {
	m := nodeMeta{
		session:      c.session,
		wireVersions: c.opts.Wire,
		keys:         c.keyIDs(),
		version:      c.opts.Version,
		sentAlerts:   c.sentAlerts,
		features:     c.condition,
	}
	if c.opts.DryRun {
		m.features |= featureDryRun
	}
	return m.encode()
}

// NotifyMsg receives the application messages that arrive over TCP. The transport handles those that arrive over UDP.
// If the inbox is full, only the calling TCP stream blocks.
func (d delegate) NotifyMsg(b []byte) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.receiveEnvelope(b, waitIfFull)
}

// GetBroadcasts returns nothing, because application messages are sent directly to each peer.
func (d delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState returns the application's digest, which memberlist adds to its exchange of member lists with a peer.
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

// MergeRemoteState receives the result of a peer's LocalState.
func (d delegate) MergeRemoteState(b []byte, _ bool) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.receiveEnvelope(b, waitIfFull)
}

// NotifyAlive decides whether a node that is announced as alive may be a member. An error makes memberlist ignore it.
func (d delegate) NotifyAlive(n *memberlist.Node) (err error) {
	err = errPanicked // returned if admit panics, so that the node is rejected
	defer d.cluster.panics.recoverPanic()
	return d.cluster.members.admit(n)
}

// NotifyJoin is called when a node becomes a member. That includes this node itself.
func (d delegate) NotifyJoin(n *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()

	joined := d.cluster.members.update(n, Alive)
	if !joined || n.Name == d.cluster.opts.Name {
		return
	}

	d.cluster.log.Info("peer joined", "peer", n.Name, "address", n.Address())
	d.cluster.inbox.push(delivery{kind: kindJoin, peer: n.Name}, waitIfFull)
}

// NotifyUpdate is called when a member's metadata changes.
func (d delegate) NotifyUpdate(n *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.members.update(n, Alive)
}

// NotifyLeave is called when a member leaves or fails.
func (d delegate) NotifyLeave(n *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()

	// memberlist does not report which of the two happened. A member that leaves sends a goodbye message first.
	state := Failed
	if d.cluster.members.hasSentGoodbye(n.Name) {
		state = Left
	}
	d.cluster.members.update(n, state)

	if n.Name == d.cluster.opts.Name {
		return
	}
	d.cluster.log.Info("peer disconnected", "peer", n.Name, "address", n.Address(), "state", state)
	d.cluster.inbox.push(delivery{kind: kindLeave, peer: n.Name, left: state == Left}, waitIfFull)
}

// NotifyConflict is called when another address is announced for the name of a member.
func (d delegate) NotifyConflict(existing, other *memberlist.Node) {
	defer d.cluster.panics.recoverPanic()
	d.cluster.members.recordConflict(existing.Name, addrOf(other))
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

// memberlist pings a member every second. The acknowledgement carries this payload:
//
//	bytes  field       purpose
//	1      ackVersion
//	8      clock       Unix nanoseconds; measures the offset between the two clocks
//	8      session ID  reveals that the member has restarted
//	8      checksum    of the live members; reveals that the member lists differ
//
// Receivers also accept a payload that ends after the clock or after the session ID.
const (
	ackVersion = 1

	ackSessionOffset  = 9
	ackChecksumOffset = 17
	ackSize           = 25
)

// AckPayload returns the payload of this node's acknowledgements.
func (d delegate) AckPayload() []byte {
	defer d.cluster.panics.recoverPanic()

	now := d.cluster.opts.Now().UnixNano()
	b := binary.BigEndian.AppendUint64([]byte{ackVersion}, uint64(now))
	b = append(b, d.cluster.session[:]...)
	return binary.BigEndian.AppendUint64(b, d.cluster.members.checksum())
}

// NotifyPingComplete receives the payload of a member's acknowledgement, and the round-trip time of the ping.
func (d delegate) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, payload []byte) {
	defer d.cluster.panics.recoverPanic()
	members := d.cluster.members

	if len(payload) < ackSessionOffset || payload[0] != ackVersion || rtt < 0 {
		return
	}

	// Assume that the peer read its clock halfway through the round trip.
	peerTime := time.Unix(0, int64(binary.BigEndian.Uint64(payload[1:])))
	localTime := d.cluster.opts.Now().Add(-rtt / 2)
	members.addClockSample(n.Name, clockSample{offset: peerTime.Sub(localTime), rtt: rtt})

	var restarted, listDiffers bool
	if len(payload) >= ackChecksumOffset {
		restarted = members.recordAckSession(n.Name, sessionID(payload[ackSessionOffset:]))
	}
	if len(payload) >= ackSize {
		listDiffers = members.recordAckChecksum(n.Name, binary.BigEndian.Uint64(payload[ackChecksumOffset:]))
	}
	if restarted || listDiffers {
		d.cluster.rejoiner.scheduleResync()
	}
}
