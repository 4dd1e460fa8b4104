package datapath

import (
	"log/slog"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/bpf"
)

// Resync updates the BPF maps to match the block table. If orphans is true, it also removes map entries that are not in
// the block table. In a dry run, shield is nil and Resync does nothing.
func Resync(shield *bpf.Shield, table *block.Table, orphans bool, log *slog.Logger) error {
	if shield == nil {
		return nil
	}
	n, err := table.ResyncEach(KernelRules(shield), time.Now(), orphans)
	if n > 0 {
		log.Info("BPF maps resynchronized with the blocklist", "changed", n)
	}
	return err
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
