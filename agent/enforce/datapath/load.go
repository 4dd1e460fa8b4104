package datapath

import (
	"net/netip"

	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/bpf"
)

// OpenShield loads the BPF programs into the kernel. In a dry run it returns nil.
func OpenShield(o bpf.Options, dryRun bool, warnings *health.Warnings) (*bpf.Shield, error) {
	if !dryRun {
		return OpenWithFallback(bpf.Open, o, warnings)
	}

	// Detach the programs of a previous agent, because they would keep dropping packets. The programs of an agent that
	// is still running must stay attached.
	if err := bpf.InUse(o.Pins); err != nil {
		return nil, err
	}
	const purgePins = false
	detached, err := bpf.Off(o.Pins, purgePins)
	if len(detached) > 0 {
		o.Log.Warn("dry run: detached the eBPF filter of a previous run", "interfaces", len(detached))
	}
	if err != nil {
		warnings.Warn("dry_run", "cannot detach the eBPF filter of a previous run, so it may still drop packets", err)
	}
	return nil, nil
}

// OpenWithFallback loads the BPF program by calling open. If the kernel rejects it, OpenWithFallback retries without
// flood control and raises a warning.
func OpenWithFallback(
	open func(bpf.Options) (*bpf.Shield, error), o bpf.Options, warnings *health.Warnings,
) (*bpf.Shield, error) {
	shield, err := open(o)
	if err == nil || !o.Flood {
		return shield, err
	}

	o.Flood = false
	shield, retryErr := open(o)
	if retryErr != nil {
		return nil, err
	}
	warnings.Warn("flood program",
		"flood protection is disabled because the kernel rejected that part of the eBPF filter", err)
	return shield, nil
}

// DropCount returns the number of packets that were dropped because of prefix p. It returns 0 in a dry run or if the
// lookup fails, because the number is used only for display and statistics.
func DropCount(shield *bpf.Shield, p netip.Prefix) uint64 {
	if shield == nil {
		return 0
	}
	rule, _, err := shield.Lookup(p)
	if err != nil {
		return 0
	}
	return rule.Drops
}
