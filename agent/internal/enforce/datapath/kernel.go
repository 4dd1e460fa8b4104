package datapath

import (
	"log/slog"
	"net/netip"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/bpf"
)

// OpenShield loads the programs into the kernel. In a dry run it returns nil.
func OpenShield(cfg *config.Config, holdBudget int, log *slog.Logger, alarms *health.Warnings) (*bpf.Shield, error) {
	if cfg.DryRun {
		// Detach what an earlier agent attached, because it would continue to drop packets. But do not detach the programs of
		// an agent that runs.
		if err := bpf.InUse(cfg.Pins); err != nil {
			return nil, err
		}
		was, err := bpf.Off(cfg.Pins, false)
		if len(was) > 0 {
			log.Warn("dry run: detached what an earlier run had attached", "interfaces", len(was))
		}
		if err != nil {
			alarms.Warn("dry_run", "a program of an earlier run may still drop packets", err)
		}
		return nil, nil
	}
	return OpenKernel(bpf.Open, bpf.Options{
		Pins: cfg.Pins, Interfaces: cfg.Interfaces, Attach: bpf.Mode(cfg.Attach),
		MXPorts: cfg.MXPorts, SubmissionPorts: cfg.SubmissionPorts, Exempt: cfg.Exempt, Log: log,
		SYNPerSource: cfg.Limits.SYNPerSource, SYNTotal: cfg.Limits.SYNTotal, Flood: cfg.Limits.Flood, Answers: cfg.TellBlocked.On, Chances: true,
		Hold: cfg.DNS.BeforeAccept, HoldBudget: holdBudget,
	}, alarms)
}

// OpenKernel opens the shield without the part for floods if the kernel refuses the program with it.
func OpenKernel(open func(bpf.Options) (*bpf.Shield, error), o bpf.Options, alarms *health.Warnings) (*bpf.Shield, error) {
	shield, err := open(o)
	if err == nil || !o.Flood {
		return shield, err
	}
	o.Flood = false
	shield, again := open(o)
	if again != nil {
		return nil, err
	}
	alarms.Warn("flood program", "floods of strangers are not noticed: the kernel refuses that part of the program", err)
	return shield, nil
}

// DropsOf counts the packets that were dropped because of a prefix. It is 0 in a dry run, and if the kernel does not tell: the number is only for
// people and statistics.
func DropsOf(shield *bpf.Shield, p netip.Prefix) uint64 {
	if shield == nil {
		return 0
	}
	r, _, err := shield.Lookup(p)
	if err != nil {
		return 0
	}
	return r.Drops
}
