package evidence

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// SetReasons sets the Reason of each automatic block in rows to the rules that caused it.
func (r *Reader) SetReasons(rows []control.Listed) {
	// Most blocks of an attack have the same evidence summary, so each summary is explained once.
	type basis struct {
		list    uint16
		summary block.Grounds
	}
	explained := map[basis]*control.Grounds{}

	var unexplained []*control.Listed // blocks of this node that have no evidence summary
	for i := range rows {
		row := &rows[i]
		if row.Reason != "" {
			continue
		}

		key := basis{row.List, row.Grounds}
		grounds, isExplained := explained[key]
		if !isExplained {
			grounds = r.ExplainBlock(&row.Entry, row.Prefix.Addr())
			explained[key] = grounds
		}

		if grounds != nil {
			row.Reason = grounds.Reason
		} else if row.IsScored() && row.Origin == r.Node {
			unexplained = append(unexplained, row)
		}
	}
	r.setStoredReasons(unexplained)
}

// setStoredReasons sets the Reason of each block for which evidence is stored.
func (r *Reader) setStoredReasons(rows []*control.Listed) {
	if len(rows) == 0 {
		return
	}

	prefixes := make([]netip.Prefix, len(rows))
	for i, row := range rows {
		prefixes[i] = row.Prefix
	}

	records := r.State.EvidenceOf(prefixes)
	for _, row := range rows {
		record, isStored := records[row.Prefix]
		if !isStored {
			continue
		}
		if stored := Decode(record); stored != nil {
			row.Reason = stored.Reason
		}
	}
}
