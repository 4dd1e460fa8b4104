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
func (d *Pipeline) Reasons(rows []control.Listed) {
	for i := range rows {
		e := &rows[i]
		if e.Reason != "" {
			continue
		}
		if g := policy.GroundsOf(&e.Entry, e.Prefix.Addr(), d.Lists.Engine, d.Refusals); g != nil {
			e.Reason = g.Reason
		} else if ev := d.EvidenceFor(&e.Entry); ev != nil { // 0.2.0 made the block
			e.Reason = ev.Reason
		}
	}
}

// EvidenceFor returns the evidence for a block that the score of this node made, or nil.
func (d *Pipeline) EvidenceFor(e *block.Entry) *control.Evidence {
	if !e.Automatic() || e.Origin != d.Node || e.Local || e.List != 0 {
		return nil
	}
	return d.StoredEvidence(e.Prefix)
}

func (d *Pipeline) StoredEvidence(p netip.Prefix) *control.Evidence {
	b := d.Keeper.Evidence(p)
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
func (d *Pipeline) EvidenceAbout(a netip.Addr, blocked bool) (e *control.Evidence) {
	source, now := d.PrefixOf(a), time.Now()
	if blocked {
		e = d.StoredEvidence(source)
	}
	if e == nil {
		d.Locked(func() {
			if x, ok := d.Scorer.Lookup(a, now); ok {
				e = policy.Evidence(source, &x.Evidence, d.Samples.Get(source))
			}
		})
	}
	return e
}
