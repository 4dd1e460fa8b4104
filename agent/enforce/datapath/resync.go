package datapath

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/bpf"
)

// Sink is the block.Sink of the agent: the block table writes its rules through it to the BPF maps. The table can also
// read them back.
type Sink struct {
	*bpf.Shield
	// Changed is notified of each change, so that the sessions of a blocked client are closed whatever has blocked it.
	Changed wake.Signal
}

// Set implements block.Sink.
func (s Sink) Set(p netip.Prefix, scope uint8, until time.Time) error {
	defer s.Changed.Notify()
	return s.Shield.Set(p, scope, until)
}

// SetMany is like Set for many prefixes.
func (s Sink) SetMany(
	sizeHint int, entries func(func(netip.Prefix, uint8, time.Time) bool), failed func(netip.Prefix, error),
) {
	defer s.Changed.Notify()
	s.Shield.SetMany(sizeHint, entries, failed)
}

// Remove implements block.Sink. It notifies Changed too, because removing an exception to a block extends that block.
func (s Sink) Remove(p netip.Prefix) error {
	defer s.Changed.Notify()
	return s.Shield.Remove(p)
}

// DropsAround reports whether the longest entry that is wider than p and contains it is a block.
func (s Sink) DropsAround(p netip.Prefix) bool {
	rule, found, _ := s.LookupAround(p) // after an error, no exception can be written either
	return found && rule.Scope != 0     // an entry without a scope is an exception to a wider block
}

// These arguments of Resync select what happens to orphans: entries of the BPF maps that are not in the block table.
const (
	KeepOrphans   = false
	RemoveOrphans = true
)

// Resync updates the BPF maps to match the block table, and raises a warning if that fails. In a dry run, it does
// nothing.
func (att *Attachment) Resync(removeOrphans bool) {
	if att.opts.Shield == nil {
		return
	}

	changed, err := att.opts.Table.ResyncEach(KernelRules(att.opts.Shield), time.Now(), removeOrphans)
	if changed > 0 {
		att.opts.Log.Info("BPF maps resynchronized with the blocklist", "changed", changed)
	}
	att.opts.Warnings.WarnUnenforced(err)
}

// KernelRules returns an iterator over the rules in the BPF maps. It yields nothing if shield is nil.
func KernelRules(shield *bpf.Shield) func(yield func(block.Enforced) bool) error {
	return func(yield func(block.Enforced) bool) error {
		if shield == nil {
			return nil
		}
		return shield.Each(func(r bpf.Rule) bool {
			return yield(block.Enforced{Prefix: r.Prefix, Scope: r.Scope, Until: r.Until})
		})
	}
}
