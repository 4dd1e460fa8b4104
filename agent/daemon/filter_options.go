package daemon

import (
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/bpf"
)

// filterOptions returns the options of the filter that the config determines.
func filterOptions(cfg *config.Config) bpf.Options {
	return bpf.Options{
		Pins:       cfg.Pins,
		Interfaces: cfg.Interfaces,
		Attach:     bpf.Mode(cfg.Attach),

		MXPorts:         cfg.Ports.MX,
		SubmissionPorts: cfg.Ports.Submission,
		Exempt:          cfg.Ports.Exempt,

		SYNPerSource: cfg.Limits.SYNPerSource,
		SYNTotal:     cfg.Limits.SYNTotal,
		Flood:        cfg.Limits.Flood,

		Answers: cfg.TellBlocked.Enabled, // pass blocked clients to the SMTP responder
		Trials:  true,                    // admit blocked clients for a time; closing connections needs it too
		Hold:    cfg.DNS.BeforeAccept,    // delay new clients while the DNSBLs are queried
	}
}
