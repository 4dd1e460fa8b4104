package replica

import (
	"encoding/binary"
)

// A Position is a point in the sequence of entries that this node creates. Blocks based on a single DNSBL are numbered
// separately and are not covered.
type Position struct{ epoch, seq uint64 }

// Position returns the position after the newest entry.
func (n *Node) Position() Position {
	epoch, seq := n.table.LastSeq()
	return Position{epoch, seq}
}

// receipt records which of this node's entries a peer has confirmed, as sequence numbers within one epoch.
type receipt struct {
	epoch uint64
	known rangeSet
}

// Confirmed returns the members that have confirmed all entries that this node created between two positions. It
// requests a confirmation from the remaining live members, so it should be called repeatedly.
//
// The request is a pull with an empty range. In every protocol version, the reply lists the sequence numbers that the
// member knows.
func (n *Node) Confirmed(from, to Position) (confirmed []string) {
	members := newMemberList(n.opts.Net.Peers(), n.opts.Node)
	if from.epoch != to.epoch { // a new epoch started between the two positions and renumbered the entries
		from.seq = 0
	}
	want := rangeSet{}.add(from.seq+1, to.seq)
	n.mu.Lock()
	defer n.unlockAndDispatch()
	request := binary.AppendUvarint(appendHeader(nil, kindPull), 0)
	request = binary.BigEndian.AppendUint64(appendString(request, n.opts.Node), to.epoch)
	request = appendRanges(binary.AppendUvarint(request, maxChunkSize), nil)
	for _, m := range members {
		if r := n.receipts[m]; len(want) == 0 || r.epoch == to.epoch && len(want.minus(r.known)) == 0 {
			confirmed = append(confirmed, m)
		} else {
			n.queueMessage(m, request)
		}
	}
	return confirmed
}
