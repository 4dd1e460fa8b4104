package replica

import (
	"encoding/binary"
	"hash/fnv"
	"math"
	"slices"
	"time"
)

// This file finds out which entries a node lacks. A node sends a peer a hello with the hash of its digest, which lists
// its known sequence numbers. If the peer's hash differs, the two nodes exchange their digests and pull what they lack.

// digestEntries returns the sequence numbers that this node has, grouped by creating node and epoch, for advertising to
// a member. It includes the epochs that still have entries, and the newest epoch of each node. DNSBL blocks are
// included only if the member supports protocol version 3.
func (n *Node) digestEntries(supportsV3 bool) []digestEntry {
	var list []digestEntry
	for _, l := range n.logs.sorted() {
		if l.isDNSBL() && !supportsV3 {
			continue
		}
		if len(l.known) == 0 {
			continue
		}
		isNewest := n.isOwnLog(l) || l.baseEpoch() == n.newestEpoch[l.origin]
		if isNewest || n.table.LogLen(l.origin, l.epoch) > 0 {
			list = append(list, digestEntry{l.origin, l.epoch, l.known})
		}
	}
	return list
}

func hashDigest(list []digestEntry) uint64 {
	h := fnv.New64a()
	b, _ := appendDigest(nil, list, math.MaxInt)
	_, _ = h.Write(b)
	return h.Sum64()
}

// Digest returns a message of at most 8 KB that lists which entries this node has, as ranges of sequence numbers. Every
// protocol version can read it.
func (n *Node) Digest() []byte {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.encodeDigest(n.digestEntries(false), 0, n.opts.Clock())
}

func (n *Node) encodeDigest(list []digestEntry, flags byte, now time.Time) []byte {
	head := func(flags byte) []byte {
		b := append(appendHeader(nil, kindDigest), flags)
		return binary.AppendUvarint(b, unixMillis(now))
	}
	b, encoded := appendDigest(head(flags), list, maxDigest)
	if encoded == len(list) {
		return b
	}

	// The full list of known sequence numbers does not fit into one message, so send a part that starts at a random
	// position. Move that position back to a node's first epoch, so that the node's epochs are not split.
	at := n.opts.Rand.IntN(len(list))
	for at > 0 && list[at].origin == list[at-1].origin {
		at--
	}
	b, _ = appendDigest(head(flags|digestPartial), slices.Concat(list[at:], list[:at]), maxDigest)
	return b
}

func (n *Node) sendHello(to string, now time.Time) {
	list := n.digestEntries(n.v3Members.contains(to))
	b := binary.AppendUvarint(appendHeader(nil, kindHello), unixMillis(now))
	b = binary.BigEndian.AppendUint64(b, hashDigest(list))
	n.queueMessage(to, b)
}

func (n *Node) onHello(from string, r *reader, now time.Time) error {
	at := r.readTime()
	hash := r.readUint64()
	if r.failed {
		return errMalformed
	}

	n.knownSenders.addRecipient(from, now)
	n.clock.recordPeerClock(from, at, now)
	if list := n.digestEntries(n.msgFromV3); hashDigest(list) != hash {
		n.queueMessage(from, n.encodeDigest(list, digestWantsReply, now))
	}
	return nil
}

func (n *Node) onDigest(from string, r *reader, now time.Time) error {
	flags := r.readUint8()
	at := r.readTime()
	list := r.readDigest()
	if r.failed {
		return errMalformed
	}

	n.clock.recordPeerClock(from, at, now)

	// Pull the entries that only the peer has.
	theirs := make(map[logKey]rangeSet, len(list))
	for _, entry := range list {
		theirs[logKey{entry.origin, entry.epoch}] = entry.known
		l := n.admitLog(entry.origin, entry.epoch, now)
		if l == nil {
			continue
		}
		n.observeSeq(l, entry.known.highest(), now)
		if n.isOwnLog(l) {
			continue
		}
		if len(l.lacking(entry.known)) > 0 {
			l.peerOffer = peerOffer{peer: from, available: entry.known, receivedAt: now}
			n.tryPull(l, now)
		}
	}
	if flags&digestWantsReply == 0 {
		return nil
	}

	// Reply if this node has entries that the peer lacks.
	mine := n.digestEntries(n.msgFromV3)
	for _, entry := range mine {
		theirKnown, ok := theirs[logKey{entry.origin, entry.epoch}]
		if !ok && flags&digestPartial != 0 {
			continue
		}
		if len(entry.known.minus(theirKnown)) > 0 {
			n.queueMessage(from, n.encodeDigest(mine, 0, now))
			break
		}
	}
	return nil
}
