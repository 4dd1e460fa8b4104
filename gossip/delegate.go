package gossip

import (
	"encoding/binary"
	"time"

	"github.com/hashicorp/memberlist"
)

// delegate has the callbacks of memberlist. Most of them run while memberlist holds its lock, so they must not call memberlist.
// They run in its goroutines, which recover from no panic, so each callback does that itself.
type delegate struct{ c *Cluster }

func (c *Cluster) selfMeta() []byte {
	m := meta{session: c.session, wire: c.opt.Wire, keys: c.keyIDs(), version: c.opt.Version, told: c.told}
	if c.opt.Query != nil {
		m.features |= featureQuery
	}
	return m.append(nil)
}

func (d delegate) NodeMeta(int) []byte {
	defer d.c.crash.catch()
	d.c.keyMu.Lock()
	defer d.c.keyMu.Unlock()
	return d.c.selfMeta()
}

// NotifyMsg gets user messages from streams only, since the guard handles those from packets. If the inbox is full, only this
// stream waits.
func (d delegate) NotifyMsg(b []byte) {
	defer d.c.crash.catch()
	d.c.accept(b, true)
}

func (d delegate) GetBroadcasts(int, int) [][]byte { return nil }

func (d delegate) LocalState(bool) []byte {
	defer d.c.crash.catch()
	if d.c.opt.Digest == nil {
		return nil
	}
	digest := d.c.opt.Digest()
	if len(digest) == 0 {
		return nil
	}
	if len(digest) > maxDigest {
		d.c.log.Error("the digest is too long to be sent", "bytes", len(digest), "max", maxDigest)
		return nil
	}
	return append(appendEnvelope(nil, kindDigest, d.c.opt.Name), digest...)
}

func (d delegate) MergeRemoteState(b []byte, _ bool) {
	defer d.c.crash.catch()
	d.c.accept(b, true)
}

func (d delegate) NotifyAlive(n *memberlist.Node) (err error) {
	err = errCrashed // returned if admissible panics, so that the node is refused
	defer d.c.crash.catch()
	return d.c.table.admissible(n)
}

func (d delegate) NotifyJoin(n *memberlist.Node) {
	defer d.c.crash.catch()
	joined := d.c.table.put(n, Alive)
	if !joined || n.Name == d.c.opt.Name {
		return
	}
	d.c.log.Info("member joined", "member", n.Name, "address", n.Address())
	d.c.in.push(delivery{kind: kindJoin, peer: n.Name}, true)
}

func (d delegate) NotifyUpdate(n *memberlist.Node) {
	defer d.c.crash.catch()
	d.c.table.put(n, Alive)
}

func (d delegate) NotifyLeave(n *memberlist.Node) {
	defer d.c.crash.catch()
	// memberlist does not say whether the member left or failed.
	state, word := Failed, []byte(nil)
	if d.c.table.saidBye(n.Name) {
		state, word = Left, []byte{1}
	}
	d.c.table.put(n, state)
	if n.Name == d.c.opt.Name {
		return
	}
	d.c.log.Info("member gone", "member", n.Name, "address", n.Address(), "state", state)
	d.c.in.push(delivery{kind: kindLeave, peer: n.Name, msg: word}, true)
}

func (d delegate) NotifyConflict(have, other *memberlist.Node) {
	defer d.c.crash.catch()
	d.c.log.Warn("two members of one name", "member", have.Name, "address", have.Address(), "other", other.Address())
	d.c.table.conflict(have.Name, other.Address())
}

// The answer to a ping carries the sender's clock and session: the version (1 byte), nanoseconds since 1970 (int64), and the
// session (8 bytes). Readers accept an answer without the session.
const ackVersion = 1

func (d delegate) AckPayload() []byte {
	defer d.c.crash.catch()
	b := binary.BigEndian.AppendUint64([]byte{ackVersion}, uint64(d.c.opt.Now().UnixNano()))
	return append(b, d.c.session[:]...)
}

func (d delegate) NotifyPingComplete(n *memberlist.Node, rtt time.Duration, b []byte) {
	defer d.c.crash.catch()
	if len(b) < 9 || b[0] != ackVersion || rtt < 0 {
		return
	}
	theirs := time.Unix(0, int64(binary.BigEndian.Uint64(b[1:9])))
	d.c.table.addClock(n.Name, sample{theirs.Sub(d.c.opt.Now().Add(-rtt / 2)), rtt})
	if b = b[9:]; len(b) >= len(session{}) && d.c.table.answered(n.Name, session(b[:len(session{})])) {
		d.c.seek.look()
	}
}
