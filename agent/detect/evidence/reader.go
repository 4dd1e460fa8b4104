package evidence

import (
	"encoding/json"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/store"
)

// A Reader retrieves the evidence that a running agent has against a client. There are three kinds:
//
//   - The full evidence for a block, with sample log lines. Only the node that made the block has it, in its state
//     file. It is omitted for the unknown clients of a very large attack.
//   - A summary of that evidence, which is part of the block's entry, so that every node has it.
//   - The client's current score, which it has whether or not it is blocked.
type Reader struct {
	Node     string                        // name of this node
	SourceOf func(netip.Addr) netip.Prefix // returns the prefix that is scored for an address, such as its IPv6 /64
	State    *store.Writer
	History  *history.History
	Lists    []ListNamer // names of the DNSBLs that are not built in
}

// ForEntry returns the stored evidence for a score-based block made by this node, or nil for any other entry.
func (r *Reader) ForEntry(e *block.Entry) *control.Evidence {
	if !e.IsScored() || e.Origin != r.Node {
		return nil
	}
	return r.Stored(e.Prefix)
}

// Stored returns the evidence that was stored with the block of a prefix, or nil.
func (r *Reader) Stored(prefix netip.Prefix) *control.Evidence {
	return Decode(r.State.Evidence(prefix))
}

// Decode returns the evidence in a stored record, or nil if the record is empty or corrupt. It rebuilds the text of the
// scores, because the stored text may use other terms.
func Decode(record []byte) *control.Evidence {
	e := new(control.Evidence)
	if json.Unmarshal(record, e) != nil {
		return nil
	}

	for i, sum := range e.Sums {
		b := score.Breakdown{
			Category: sum.Charge,
			Points:   sum.Points,
			Initial:  sum.Before,
			Rules:    sum.Rules,
			Decayed:  sum.Faded,
		}
		e.Sums[i].Words = b.Describe()
	}
	return e
}

// ForAddr returns the evidence against an address. If the address is blocked, that is the evidence stored with
// the block. Otherwise, or if none was stored, it is built from the current score.
func (r *Reader) ForAddr(a netip.Addr, blocked bool) *control.Evidence {
	source := r.SourceOf(a)
	if blocked {
		if stored := r.Stored(source); stored != nil {
			return stored
		}
	}

	standing := r.History.Standing(a, time.Now())
	if !standing.IsScored {
		return nil
	}
	return ForAPI(source, &standing.Evidence, r.History.Samples(source))
}

// ExplainBlock returns the summary of the evidence that a block entry carries, and that is replicated to peers with it.
// It returns nil if the entry has no summary.
func (r *Reader) ExplainBlock(e *block.Entry, a netip.Addr) *control.Grounds {
	return Explain(e, a, r.Lists...)
}
