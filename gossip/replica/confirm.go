package replica

import (
	"encoding/binary"
)

// A Position is a point in the sequence of entries that this node makes. Blocks that rest on one DNSBL alone are not in this sequence.
type Position struct{ epoch, seq uint64 }

// Position returns the position after the newest entry.
func (n *Node) Position() Position {
	epoch, seq := n.table.Number()
	return Position{epoch, seq}
}

// receipt is what a member has reported to know of one epoch of this node.
type receipt struct {
	epoch uint64
	know  spans
}

// Confirmed returns the members that have reported to know all entries that this node made after from and up to to. It asks the other live
// members for a report, so call it repeatedly.
//
// The request is a pull for no entries. Its reply lists the known numbers, in every version of the protocol.
func (n *Node) Confirmed(from, to Position) (confirmed []string) {
	members := others(n.o.Net.Peers(), n.o.Node)
	if from.epoch != to.epoch { // the entries were renumbered in between
		from.seq = 0
	}
	want := spans{}.add(from.seq+1, to.seq)
	n.mu.Lock()
	defer n.unlock()
	request := binary.AppendUvarint(header(nil, kindPull), 0)
	request = binary.BigEndian.AppendUint64(putString(request, n.o.Node), to.epoch)
	request = putSpans(binary.AppendUvarint(request, chunk), nil)
	for _, m := range members {
		if r := n.receipts[m]; len(want) == 0 || r.epoch == to.epoch && len(want.minus(r.know)) == 0 {
			confirmed = append(confirmed, m)
		} else {
			n.send(m, request)
		}
	}
	return confirmed
}
