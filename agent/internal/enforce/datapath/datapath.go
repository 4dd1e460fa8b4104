// Package datapath manages the BPF program. It attaches and disables it (attachment.go), tracks the protected ports and
// closes the sessions of blocked sources on them (ports.go, mailbox.go), and detects when packets bypass the program or
// no log reports events (selfcheck.go, blind.go).
package datapath

import (
	"log/slog"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// Options of New.
type Options struct {
	Config   *config.Config
	Shield   *bpf.Shield     // nil in a dry run
	Off      *control.Marker // what an earlier agent left, if it was switched off
	Table    *block.Table
	State    *store.Writer
	Warnings *health.Warnings
	Log      *slog.Logger
	Talks    func(netip.Addr) bool // reports whether a blocked source is being told why: its session is no gap
	Events   func() uint64         // how many events were read from the logs
	Resync   func() error          // brings the kernel in line with the table
}

// New returns the parts. They do nothing until they are told to.
func New(o Options) (*Attachment, *Ports, *SelfCheck) {
	ports := newPorts(&o)
	ports.power = newPower(&o, ports.BlockedAny)
	return ports.power, ports, &SelfCheck{o: &o, power: ports.power, ports: ports}
}
