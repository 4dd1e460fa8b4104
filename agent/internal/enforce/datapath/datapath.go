// Package datapath manages the BPF program. It attaches and detaches the program (attachment.go), tracks the protected
// ports and closes the sessions of blocked sources on them (ports.go, mailbox.go), and detects when packets bypass the
// program or no log reports events (selfcheck.go, bypass.go, xdp_stall.go, log_monitor.go, log_inactivity.go).
package datapath

import (
	"log/slog"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// Options holds the dependencies of the components that New creates.
type Options struct {
	Ports    config.Ports
	Attach   bpf.Mode
	NoLogs   bool   // whether the agent is configured to read no logs
	StateDir string // directory of the state file
	Socket   string // path of the control socket

	Shield    *bpf.Shield     // nil in a dry run
	OffMarker *control.Marker // record of a `mxshieldctl off` from before the agent started, or nil
	Table     *block.Table
	State     *store.Writer
	Sessions  *sessions.Set // network namespaces of the mail server; may be nil
	Warnings  *health.Warnings
	Log       *slog.Logger
	// IsResponding reports whether the agent itself is sending an SMTP rejection to a blocked source. Such a session is
	// intended and does not mean that the source bypassed its block.
	IsResponding func(netip.Addr) bool
	// BlocksChanged is the signal of the table's Sink.
	BlocksChanged wake.Signal
	// Unprotected describes the SMTP listeners that blocked clients can still reach, each with a remedy.
	Unprotected func() []string
	// Resync updates the BPF maps to match the block table.
	Resync func() error
}

// New returns the Attachment, Ports and SelfCheck of the datapath. They do nothing until their methods are called.
func New(o Options) (*Attachment, *Ports, *SelfCheck) {
	ports := newPorts(&o)
	ports.attachment = newAttachment(&o)
	selfCheck := &SelfCheck{
		opts:       &o,
		attachment: ports.attachment,
		logs:       logMonitor{opts: &o, ports: ports},
	}
	return ports.attachment, ports, selfCheck
}
