package replica

import (
	"encoding/binary"
	"slices"
	"time"
)

// Members share which accounts are under distributed brute force, because each may see only some of the attacking
// addresses. A message contains a node's complete list and replaces the previous one. It identifies each login by a
// keyed hash that only members can compute.
//
// These messages are not sent to nodes of protocol version 1.
const (
	loginFailureInterval    = 5 * time.Second
	minLoginFailureInterval = time.Second // minimum time between two accepted reports from one member
	maxLoginFailureSize     = 16 + 5
)

// LoginFailures holds the number of IP addresses that failed to log in to one account in the last hour.
type LoginFailures struct {
	Mark    [16]byte // HMAC of the login name
	Sources int
}

// loginFailureSync is a node's state for the exchange of login failures.
type loginFailureSync struct {
	lastSent     time.Time            // time of the last report to the peers
	sentEmpty    bool                 // true if the last report sent listed no accounts under attack
	lastReceived map[string]time.Time // time of the last accepted report per member
	pending      []loginFailureReport // reports received from peers, not yet passed to Options.HeardGuessed
}

type loginFailureReport struct {
	from string
	list []LoginFailures
}

// sendLoginFailures sends the list of accounts under attack on this host to the recipients.
func (n *Node) sendLoginFailures(recipients memberList, now time.Time) {
	x := &n.loginFailures
	if d := now.Sub(x.lastSent); n.opts.Guessed == nil || d >= 0 && d < loginFailureInterval {
		return
	}
	x.lastSent = now
	list := n.opts.Guessed()
	if len(list) == 0 && x.sentEmpty {
		return
	}
	x.sentEmpty = len(list) == 0
	msg := encodeLoginFailures(list[:min(len(list), (n.opts.Datagram-8)/maxLoginFailureSize)])
	for _, m := range recipients {
		n.queueMessage(m, msg)
	}
}

func encodeLoginFailures(list []LoginFailures) []byte {
	b := appendHeader(nil, kindLoginFailures)
	for _, g := range list {
		b = binary.AppendUvarint(append(b, g.Mark[:]...), uint64(min(max(g.Sources, 0), 1<<31)))
	}
	return b
}

func (n *Node) onLoginFailures(from string, r *reader, now time.Time) error {
	if len(r.buf) > MaxDatagram {
		return malformedError(kindLoginFailures)
	}
	var list []LoginFailures
	for len(r.buf) > 0 {
		var g LoginFailures
		hash := r.readBytes(len(g.Mark))
		sources := r.readUvarint()
		if r.failed {
			return malformedError(kindLoginFailures)
		}
		copy(g.Mark[:], hash)
		g.Sources = int(min(sources, 1<<31))
		list = append(list, g)
	}
	x := &n.loginFailures
	if d := now.Sub(x.lastReceived[from]); n.opts.HeardGuessed == nil || slices.Contains(n.table.Suspended(), from) || d >= 0 && d < minLoginFailureInterval {
		return nil
	}
	if x.lastReceived == nil {
		x.lastReceived = map[string]time.Time{}
	}
	x.lastReceived[from] = now
	x.pending = append(x.pending, loginFailureReport{from, list})
	return nil
}
