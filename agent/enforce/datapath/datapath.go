// Package datapath manages the BPF program that drops the packets of blocked sources. It has three components:
//
//   - Attachment attaches the program to the network interfaces, and switches it off and on (attachment.go).
//   - Ports tracks the protected ports, and closes the sessions of blocked sources on them (ports.go, mailbox.go).
//   - SelfCheck detects that packets bypass the program, or that the logs have stopped (selfcheck.go, bypass.go,
//     xdp_stall.go, xdp_loss.go, log_monitor.go, log_inactivity.go).
//
// load.go loads the program, and resync.go connects its maps to the block table.
package datapath

import (
	"log/slog"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/wake"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/bpf"
)

// Options holds the dependencies of the components that New creates.
type Options struct {
	Ports    config.Ports
	Attach   bpf.Mode // attach mode that the config selects
	NoLogs   bool     // whether the agent is configured to read no logs
	StateDir string   // directory of the state file
	Socket   string   // path of the control socket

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
	// BlocksChanged is notified when the sessions of blocked sources may have to be closed. See Sink.Changed.
	BlocksChanged wake.Signal
	// Unprotected describes the SMTP listeners that blocked clients can still reach, each with a remedy.
	Unprotected func() []string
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
