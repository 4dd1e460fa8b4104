package pipeline

import (
	"encoding/json"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
)

// This file retrieves the evidence for blocks, in the form that the control API returns.

// FillReasons sets the Reason of each automatic block in rows to the rules that caused it.
func (p *Pipeline) FillReasons(rows []control.Listed) {
	for i := range rows {
		e := &rows[i]
		if e.Reason != "" {
			continue
		}
		if g := p.ExplainBlock(&e.Entry, e.Prefix.Addr()); g != nil {
			e.Reason = g.Reason
		} else if ev := p.EvidenceForEntry(&e.Entry); ev != nil { // blocks from release 0.2.0 carry no evidence summary
			e.Reason = ev.Reason
		}
	}
}

// EvidenceForEntry returns the stored evidence for a score-based block made by this node, or nil for any other entry.
func (p *Pipeline) EvidenceForEntry(e *block.Entry) *control.Evidence {
	if !e.Automatic() || e.Origin != p.opts.Node || e.Local || e.List != 0 {
		return nil
	}
	return p.StoredEvidence(e.Prefix)
}

func (p *Pipeline) StoredEvidence(prefix netip.Prefix) *control.Evidence {
	b := p.opts.State.Evidence(prefix)
	if b == nil {
		return nil
	}
	e := new(control.Evidence)
	if json.Unmarshal(b, e) != nil {
		return nil // the record is corrupt, but the block entry still holds a summary
	}
	return e
}

// EvidenceForAddr returns the evidence against an address. If the address is blocked, that is the evidence stored with
// the block. Otherwise, or if none was stored, it is built from the current score.
func (p *Pipeline) EvidenceForAddr(a netip.Addr, blocked bool) (e *control.Evidence) {
	source, now := p.opts.Config.SourceOf(a), time.Now()
	if blocked {
		e = p.StoredEvidence(source)
	}
	if e == nil {
		if x, ok := p.LookupScore(a, now); ok {
			e = policy.Evidence(source, &x.Evidence, p.SampleLines(a))
		}
	}
	return e
}

// ExplainBlock returns the summary of the evidence that a block entry carries, and that is replicated to peers with it.
// It returns nil if the entry has no summary.
func (p *Pipeline) ExplainBlock(e *block.Entry, a netip.Addr) *control.Grounds {
	return policy.Explain(e, a, p.opts.DNSLists.engine, p.opts.MTARejects)
}
