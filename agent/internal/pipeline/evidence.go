package pipeline

import (
	"encoding/json"
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
)

// This file converts the evidence for a block to its form in the API.

// Reasons adds to automatic blocks the rules that led to them.
func (p *Pipeline) Reasons(rows []control.Listed) {
	for i := range rows {
		e := &rows[i]
		if e.Reason != "" {
			continue
		}
		if g := p.Grounds(&e.Entry, e.Prefix.Addr()); g != nil {
			e.Reason = g.Reason
		} else if ev := p.EvidenceFor(&e.Entry); ev != nil { // 0.2.0 made the block
			e.Reason = ev.Reason
		}
	}
}

// EvidenceFor returns the evidence for a block that the score of this node made, or nil.
func (p *Pipeline) EvidenceFor(e *block.Entry) *control.Evidence {
	if !e.Automatic() || e.Origin != p.o.Node || e.Local || e.List != 0 {
		return nil
	}
	return p.StoredEvidence(e.Prefix)
}

func (p *Pipeline) StoredEvidence(prefix netip.Prefix) *control.Evidence {
	b := p.o.State.Evidence(prefix)
	if b == nil {
		return nil
	}
	e := new(control.Evidence)
	if json.Unmarshal(b, e) != nil {
		return nil // the file was edited; the entry itself still explains the block
	}
	return e
}

// EvidenceAbout returns what led to the block of a source, or what is known of it now.
func (p *Pipeline) EvidenceAbout(a netip.Addr, blocked bool) (e *control.Evidence) {
	source, now := p.o.Config.SourceOf(a), time.Now()
	if blocked {
		e = p.StoredEvidence(source)
	}
	if e == nil {
		if x, ok := p.Lookup(a, now); ok {
			e = policy.Evidence(source, &x.Evidence, p.SampleLines(a))
		}
	}
	return e
}

// Grounds returns the evidence summary that travels with a block, or nil if it has none.
func (p *Pipeline) Grounds(e *block.Entry, a netip.Addr) *control.Grounds {
	return policy.GroundsOf(e, a, p.o.Lists.engine, p.o.MTARejects)
}
